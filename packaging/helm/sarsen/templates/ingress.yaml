{{- range $suffix, $ingress := dict "" .Values.ingress "-console" .Values.consoleIngress "-website" .Values.websiteIngress }}
{{- $service := get (dict "" $.Values.service "-console" $.Values.consoleService "-website" $.Values.websiteService) $suffix }}
{{- if $ingress.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ include "sarsen.fullname" $ }}{{ $suffix }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- merge (include "sarsen.labels" $ | fromYaml) $ingress.labels | toYaml | nindent 4 }}
  {{- with $ingress.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with $ingress.ingressClassName }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- with $ingress.tls }}
  tls: {{- toYaml . | nindent 4 }}
  {{- end }}
  rules:
    {{- range $ingress.hosts }}
    - host: {{ quote . }}
      http:
        paths:
          - path: {{ $ingress.path | quote }}
            pathType: Prefix
            backend:
              service:
                name: {{ include "sarsen.fullname" $ }}{{ $suffix }}
                port:
                  number: {{ int $service.port }}
    {{- end }}
{{- end }}
{{- end }}
