{{- include "ottla.validate" . -}}
{{- $host := include "ottla.host" . -}}
{{- $short := trimSuffix ".svc" $host -}}
{{- $external := include "ottla.external" . | fromYaml -}}
{{- $grace := .Values.terminationGracePeriodSeconds | default 120 | int -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "ottla.labels" . | nindent 4 }}
spec:
  serviceName: {{ .Release.Name | quote }}
  replicas: {{ int .Values.replicas }}
  # Start the pods in parallel: the first one cannot become ready without the others.
  podManagementPolicy: Parallel
  updateStrategy:
    {{- if eq (toString .Values.updateStrategy) "OnDelete" }}
    type: OnDelete
    rollingUpdate: null
    {{- else }}
    type: RollingUpdate
    rollingUpdate: { partition: 0 }
    {{- end }}
  minReadySeconds: {{ int .Values.minReadySeconds }}
  selector:
    matchLabels: {{- include "ottla.labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "ottla.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        # A broker reads its configuration at the start, so a change must restart the pods.
        checksum/config: {{ include "ottla.properties" . | sha256sum | quote }}
        {{- $annotations := omit (.Values.podAnnotations | default dict) "checksum/config" }}
        {{- if .Values.metrics.annotations }}
        {{- $_ := dict "prometheus.io/scrape" "true" "prometheus.io/port" "8080"
          | merge $annotations }}
        {{- end }}
        {{- with $annotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      # The preStop hook may use half of this time. Then the broker gets SIGTERM, transfers its
      # partition leadership and closes its logs.
      terminationGracePeriodSeconds: {{ $grace }}
      serviceAccountName: {{ include "ottla.serviceAccount" . | quote }}
      automountServiceAccountToken: false
      # The variables of a service called kafka-something would be read as configuration.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- if eq .Values.antiAffinity "required" }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "ottla.labels" . | nindent 18 }}
      {{- else if eq .Values.antiAffinity "preferred" }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "ottla.labels" . | nindent 20 }}
      {{- end }}
      {{- if .Values.rack.enabled }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: {{ .Values.rack.label | quote }}
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {{- include "ottla.labels" . | nindent 14 }}
      {{- end }}
      containers:
        - name: ottla
          {{- with .Values.image }}
          image: {{ printf "%s:%s" .repository .tag | quote }}
          {{- if or .pullPolicy (eq .repository "ottla") }}
          imagePullPolicy: {{ .pullPolicy | default "Never" }}
          {{- end }}
          {{- end }}
          command:
            - bash
            - -c
            - |
              {{- /* ottla.validateVoters reads the number after -lt in the installed release. */}}
              export KAFKA_NODE_ID="${POD_NAME##*-}" KAFKA_PROCESS_ROLES=broker
              if [ "$KAFKA_NODE_ID" -lt {{ int .Values.controllers }} ]; then
                KAFKA_PROCESS_ROLES=broker,controller
              fi
              {{- if .Values.rack.enabled }}
              if [ -z "$KAFKA_BROKER_RACK" ]; then
                echo "rack.enabled is set, but the pod has no label {{ .Values.rack.label }}" >&2
                exit 1
              fi
              {{- end }}
              {{- if $external.enabled }}
              {{- include "ottla.advertiseExternal" $external | trim | nindent 14 }}
              {{- end }}
              exec /etc/kafka/docker/run
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: KAFKA_ADVERTISED_LISTENERS
              value: CLIENTS://$(POD_NAME).{{ $host }}:9092,BROKERS://$(POD_NAME).{{ $host }}:9094
            # HTTP always accepts host names that end in .svc or .local. These are the short names.
            - name: KAFKA_OTTLA_HTTP_HOSTS
              value: {{ $short }},$(POD_NAME).{{ .Release.Name }},$(POD_NAME).{{ $short }}
                {{- with get (.Values.config | default dict) "ottla.http.hosts" }},{{ . }}{{ end }}
            {{- if .Values.rack.enabled }}
            - name: KAFKA_BROKER_RACK
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['{{ .Values.rack.label }}']
            {{- end }}
            {{- if and $external.enabled (not $external.host) }}
            - name: NODE_IP
              valueFrom: { fieldRef: { fieldPath: status.hostIP } }
            {{- end }}
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - { name: clients, containerPort: 9092 }
            - { name: controller, containerPort: 9093 }
            - { name: brokers, containerPort: 9094 }
            - { name: http, containerPort: 8080 }
            {{- if .Values.tls.secretName }}
            - { name: https, containerPort: 8443 }
            {{- end }}
            {{- if $external.enabled }}
            - { name: external, containerPort: 9095 }
            {{- end }}
          # Do not use /ready here: a long log recovery would be killed and restarted forever.
          livenessProbe:
            httpGet: { path: /live, port: http }
            {{- with .Values.livenessProbe }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          # The disruption budget counts ready pods, so a pod is ready only once it has caught up.
          readinessProbe:
            httpGet: { path: "/ready?in_sync=true", port: http }
            {{- with .Values.readinessProbe }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          lifecycle:
            preStop:
              exec:
                command:
                  - timeout
                  - {{ div $grace 2 | quote }}
                  - bash
                  - -c
                  - |
                    address=$POD_NAME.{{ $host }}:9094
                    {{- .Files.Get "files/client.sh" | trim | nindent 20 }}
                    {{- .Files.Get "files/pre-stop.sh" | trim | nindent 20 }}
          {{- with .Values.resources }}
          resources: {{- toYaml . | nindent 12 }}
          {{- end }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/ottla }
            - { name: config, mountPath: /mnt/shared/config, readOnly: true }
            {{- if .Values.tls.secretName }}
            - { name: tls, mountPath: /etc/ottla/tls, readOnly: true }
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ .Release.Name | quote }}
            # 0555, because ottla-admin is a script.
            defaultMode: 365
        {{- with .Values.tls.secretName }}
        - name: tls
          secret:
            secretName: {{ quote . }}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.class }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
