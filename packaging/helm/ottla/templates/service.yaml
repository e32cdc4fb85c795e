apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "ottla.labels" . | nindent 4 }}
  {{- with .Values.serviceAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  clusterIP: None
  # Brokers must find each other before any of them is ready, and clients must reach a broker that
  # leads some partitions while it is catching up on others.
  publishNotReadyAddresses: true
  selector: {{- include "ottla.labels" . | nindent 4 }}
  ports:
    - { name: clients, port: 9092 }
    - { name: controller, port: 9093 }
    - { name: brokers, port: 9094 }
    - { name: http, port: 8080 }
    {{- if .Values.tls.secretName }}
    - { name: https, port: 8443 }
    {{- end }}
