apiVersion: v1
kind: Service
metadata:
  name: {{ include "sarsen.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "sarsen.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  {{- with .Values.service.clusterIP }}
  clusterIP: {{ quote . }}
  {{- end }}
  selector: {{- include "sarsen.selectorLabels" . | nindent 4 }}
  ports:
    - name: {{ include "sarsen.scheme" . }}
      port: {{ int .Values.service.port }}
      targetPort: 9000
      {{- if and .Values.service.nodePort (ne .Values.service.type "ClusterIP") }}
      nodePort: {{ int .Values.service.nodePort }}
      {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "sarsen.headlessService" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "sarsen.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Pods must resolve their own name and their peers before they can become ready.
  publishNotReadyAddresses: true
  selector: {{- include "sarsen.selectorLabels" . | nindent 4 }}
  ports:
    - name: {{ include "sarsen.scheme" . }}
      port: 9000
