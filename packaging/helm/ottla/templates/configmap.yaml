apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "ottla.labels" . | nindent 4 }}
data:
  server.properties: |
    {{- include "ottla.properties" . | trim | nindent 4 }}
  # The check of the next upgrade or rollback compares this with its own.
  pods-checksum: {{ include "ottla.podsChecksum" . | quote }}
  ottla-admin: |
    #!/bin/bash
    address=$POD_NAME.{{ include "ottla.host" . }}:9094
    {{- .Files.Get "files/client.sh" | trim | nindent 4 }}
    as_broker "$@"
