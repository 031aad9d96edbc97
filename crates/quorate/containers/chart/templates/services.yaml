apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # The nodes must find each other in order to become ready.
  publishNotReadyAddresses: true
  selector: {{- include "quorate.nodeLabels" . | nindent 4 }}
  ports:
    - { name: feed, port: 7012 }
    - { name: admin, port: 7013 }
    - { name: metrics, port: 7014 }
    - { name: gate, port: 7016 }
{{- range list "read-write" "read-only" }}
---
# Every node routes to a suitable server, so a failover changes nothing here.
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}-{{ . }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
  annotations: {{ ($.Values.service).annotations | default dict | toJson }}
spec:
  type: {{ ($.Values.service).type | default "ClusterIP" | quote }}
  selector: {{- include "quorate.nodeLabels" $ | nindent 4 }}
  ports:
    - { name: mysql, port: 3306, targetPort: {{ . }} }
{{- end }}
