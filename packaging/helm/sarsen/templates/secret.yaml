{{- if not .Values.existingSecret }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "sarsen.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "sarsen.labels" . | nindent 4 }}
type: Opaque
data:
  rootUser: {{ .Values.rootUser | b64enc | quote }}
  rootPassword: {{ .Values.rootPassword | b64enc | quote }}
{{- end }}
