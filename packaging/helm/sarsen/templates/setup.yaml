# The setup file and the secret keys that it names. The kubelet updates the files of one Secret
# together. The Secret exists even without entries, so that the first entry needs no new mount.
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "sarsen.fullname" . }}-setup
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "sarsen.labels" . | nindent 4 }}
type: Opaque
data:
  setup.yaml: {{ include "sarsen.setupFile" . | b64enc | quote }}
  {{- range .Values.users }}
  {{- if .secretKey }}
  {{ include "sarsen.secretKeyFile" . }}: {{ .secretKey | b64enc | quote }}
  {{- end }}
  {{- end }}
