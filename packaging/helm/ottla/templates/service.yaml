apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "ottla.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Brokers must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {{- include "ottla.labels" . | nindent 4 }}
  ports:
    - { name: clients, port: 9092 }
    - { name: controller, port: 9093 }
    - { name: brokers, port: 9094 }
    - { name: http, port: 8080 }
