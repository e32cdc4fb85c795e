{{- /*
The defaults are repeated here, because `helm upgrade --reuse-values` takes those of the installed
chart, which may not have them. A rollback runs this Job as it was rendered for the old revision, so
the Job may not depend on `lookup`.
*/}}
{{- $check := .Values.upgradeCheck | default dict }}
{{- if dig "enabled" true $check }}
{{- $set := include "ottla.statefulSet" . | fromYaml }}
{{- $pod := $set.template.spec }}
{{- $container := first $pod.containers }}
{{- $resources := dict "requests" (dict "cpu" "0" "memory" "0")
  "limits" (dict "cpu" "500m" "memory" "256Mi") }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-check
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "ottla.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: {{ $check.timeoutSeconds | default 120 | int }}
  # A failed Job stays for an hour, because its log has the reason.
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      # The brokers' labels would add this pod to their service and their disruption budget.
      labels:
        app.kubernetes.io/name: ottla-check
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      {{- /* An account that the chart creates may not exist before the upgrade. */}}
      {{- if not (.Values.serviceAccount).create }}
      serviceAccountName: {{ $pod.serviceAccountName | quote }}
      {{- end }}
      {{- pick $pod "automountServiceAccountToken" "enableServiceLinks" "securityContext"
        "imagePullSecrets" "nodeSelector" "tolerations" | toYaml | nindent 6 }}
      containers:
        - {{- pick $container "name" "image" "imagePullPolicy" "env" "securityContext" "volumeMounts"
            | toYaml | nindent 10 }}
          resources: {{- $check.resources | default $resources | toYaml | nindent 12 }}
          command:
            - bash
            - -c
            - |
              release={{ .Release.Name }} host={{ include "ottla.host" . }}
              replicas={{ int .Values.replicas }} controllers={{ int .Values.controllers }}
              strategy={{ $set.updateStrategy.type }} checksum={{ include "ottla.podsChecksum" . }}
              new_properties={{ include "ottla.properties" . | b64enc }}
              {{- .Files.Get "files/client.sh" | trim | nindent 14 }}
              {{- .Files.Get "files/upgrade-check.sh" | trim | nindent 14 }}
      volumes:
        - { name: data, emptyDir: {} }
        # Helm changes the ConfigMap after this Job, so it describes the installed revision.
        - name: config
          configMap: { name: {{ .Release.Name | quote }}, optional: true }
        {{- range $pod.volumes }}
        {{- if ne .name "config" }}
        - {{ toJson . }}
        {{- end }}
        {{- end }}
{{- end }}
