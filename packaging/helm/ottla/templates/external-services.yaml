{{- $external := include "ottla.external" . | fromYaml }}
{{- if $external.enabled }}
{{- range $id := until (int .Values.replicas) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}-{{ $id }}-ext
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "ottla.labels" $ | nindent 4 }}
  {{- with $external.annotations }}
  annotations: {{ toJson . | replace "{id}" (toString $id) }}
  {{- end }}
spec:
  type: {{ $external.type }}
  # A broker leads partitions while it is catching up on others, and until it has stopped.
  publishNotReadyAddresses: true
  {{- with $external.trafficPolicy }}
  externalTrafficPolicy: {{ . }}
  {{- end }}
  {{- with $external.loadBalancerClass }}
  loadBalancerClass: {{ quote . }}
  {{- end }}
  {{- with $external.sourceRanges }}
  loadBalancerSourceRanges: {{- toYaml . | nindent 4 }}
  {{- end }}
  selector: {{- include "ottla.labels" $ | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $.Release.Name }}-{{ $id }}
  ports:
    - name: external
      port: 9095
      {{- if eq $external.type "NodePort" }}
      nodePort: {{ add $external.firstNodePort $id }}
      {{- end }}
{{- end }}
{{- end }}
