{{- $services := dict "" .Values.service "-console" .Values.consoleService }}
{{- if .Values.website.enabled }}
{{- $_ := set $services "-website" .Values.websiteService }}
{{- end }}
{{- range $suffix, $service := $services }}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "sarsen.fullname" $ }}{{ $suffix }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "sarsen.labels" $ | nindent 4 }}
  {{- with $service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $service.type }}
  {{- if $service.publishNotReadyAddresses }}
  publishNotReadyAddresses: true
  {{- end }}
  {{- with $service.clusterIP }}
  clusterIP: {{ quote . }}
  {{- end }}
  selector: {{- include "sarsen.selectorLabels" $ | nindent 4 }}
  ports:
    - name: {{ include "sarsen.scheme" $ }}
      port: {{ int $service.port }}
      targetPort: {{ get (dict "" 9000 "-console" 9001 "-website" 9002) $suffix }}
      {{- if and $service.nodePort (ne $service.type "ClusterIP") }}
      nodePort: {{ int $service.nodePort }}
      {{- end }}
---
{{- end }}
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
