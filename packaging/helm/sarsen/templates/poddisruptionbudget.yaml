{{- if and .Values.podDisruptionBudget.enabled (eq .Values.mode "distributed") }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "sarsen.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "sarsen.labels" . | nindent 4 }}
spec:
  maxUnavailable: {{ .Values.podDisruptionBudget.maxUnavailable }}
  selector:
    matchLabels: {{- include "sarsen.selectorLabels" . | nindent 6 }}
{{- end }}
