{{- define "sarsen.name" -}}
{{ .Values.nameOverride | default .Chart.Name | trunc 63 | trimSuffix "-" }}
{{- end }}

{{/* Kubernetes cannot create the pods of a StatefulSet whose name exceeds 52 characters. */}}
{{- define "sarsen.fullname" -}}
{{- $name := include "sarsen.name" . }}
{{- $default := ternary .Release.Name (printf "%s-%s" .Release.Name $name) (contains $name .Release.Name) }}
{{- .Values.fullnameOverride | default $default | trunc 52 | trimSuffix "-" }}
{{- end }}

{{- define "sarsen.headlessService" -}}
{{ include "sarsen.fullname" . }}-svc
{{- end }}

{{- define "sarsen.selectorLabels" -}}
app.kubernetes.io/name: {{ include "sarsen.name" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "sarsen.labels" -}}
{{ include "sarsen.selectorLabels" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{- define "sarsen.scheme" -}}
{{ ternary "https" "http" .Values.tls.enabled }}
{{- end }}

{{- define "sarsen.serviceAccountName" -}}
{{ .Values.serviceAccount.name | default (ternary (include "sarsen.fullname" .) "default" .Values.serviceAccount.create) }}
{{- end }}

{{- define "sarsen.serviceUrl" -}}
{{ include "sarsen.scheme" . }}://{{ include "sarsen.fullname" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:{{ int .Values.service.port }}
{{- end }}

{{/* The S3 URL that the console shows: the first ingress host without a wildcard, or the Service. */}}
{{- define "sarsen.serverUrl" -}}
{{- $ingress := .Values.ingress }}
{{- $url := "" }}
{{- range $ingress.hosts }}
  {{- if and $ingress.enabled . (not (hasPrefix "*" .)) (not $url) }}
    {{- $url = printf "%s://%s" (ternary "http" "https" (empty $ingress.tls)) . }}
  {{- end }}
{{- end }}
{{- $url | default (include "sarsen.serviceUrl" .) }}
{{- end }}

{{/* The drive argument. A pod finds itself in it by the name that resolves to its own address. */}}
{{- define "sarsen.drives" -}}
{{- if eq .Values.mode "distributed" -}}
{{ include "sarsen.scheme" . }}://{{ include "sarsen.fullname" . }}-{0...{{ sub .Values.replicas 1 }}}.
{{- include "sarsen.headlessService" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:9000
{{- end -}}
/data{{ if gt (int .Values.drivesPerNode) 1 }}{1...{{ .Values.drivesPerNode }}}{{ else }}1{{ end }}
{{- end }}

{{/* A volume claim template. It has no chart labels, because it is immutable and they change. */}}
{{- define "sarsen.claim" -}}
- metadata:
    name: {{ .name }}
    {{- with .persistence.annotations }}
    annotations: {{- toYaml . | nindent 6 }}
    {{- end }}
  spec:
    accessModes: [{{ .persistence.accessMode }}]
    {{- with .storageClass | default .persistence.storageClass }}
    storageClassName: {{ ternary "" . (eq . "-") | quote }}
    {{- end }}
    resources:
      requests:
        storage: {{ .size | quote }}
{{- end }}

{{/*
Rejects a change to the drive list of the `installed` StatefulSet, other than of its scheme, more
pods or a confirmed shrink. It counts the pods in that list, because the StatefulSet's `replicas` is
0 while all pods are stopped.
*/}}
{{- define "sarsen.validateLayout" -}}
{{- $values := .root.Values }}
{{- $requested := include "sarsen.drives" .root }}
{{- $pods := `\{0\.\.\.\d+\}` }}
{{- $changeable := printf "^https?://|%s" $pods }}
{{- range dig "spec" "template" "spec" "containers" list .installed }}
  {{- if eq .name "sarsen" }}
    {{- $installed := index .args 1 }}
    {{- if ne (regexReplaceAll $changeable $installed "") (regexReplaceAll $changeable $requested "") }}
      {{- fail (printf "the drives cannot change from %s to %s: restore mode, drivesPerNode and clusterDomain" $installed $requested) }}
    {{- end }}
    {{- $before := regexFind $pods $installed | trimPrefix "{0..." | trimSuffix "}" | atoi | add1 }}
    {{- $after := int $values.replicas }}
    {{- if and (lt $after $before) (ne $after (int $values.shrinkTo)) }}
      {{- fail (printf "lowering replicas from %d to %d stops pods that may hold data: drain them, then set shrinkTo=%d" $before $after $after) }}
    {{- end }}
    {{- if and (gt $after $before) $values.shrinkTo (eq $values.mode "distributed") }}
      {{- fail "shrinkTo would confirm a later shrink by mistake: set shrinkTo=0" }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Checks the rules that involve several values, with messages that give the remedy. */}}
{{- define "sarsen.validate" -}}
{{- $distributed := eq .Values.mode "distributed" }}
{{- $persistence := .Values.persistence }}
{{- if not .Values.image.repository }}
  {{- fail "there is no published image: build one and set image.repository" }}
{{- end }}
{{- if .Values.existingSecret }}
  {{- if or .Values.rootUser .Values.rootPassword }}
    {{- fail "existingSecret conflicts with rootUser and rootPassword: set only one of the two" }}
  {{- end }}
{{- else if or (lt (len .Values.rootUser) 3) (lt (len .Values.rootPassword) 8) }}
  {{- fail "no valid root credentials: set existingSecret, or rootUser (3 characters or more) and rootPassword (8 or more)" }}
{{- end }}
{{- if and $distributed (lt (int .Values.replicas) 2) }}
  {{- fail "distributed mode needs at least 2 replicas: raise replicas or set mode=standalone" }}
{{- end }}
{{- if and $distributed (not $persistence.enabled) }}
  {{- fail "distributed mode needs persistent volumes: set persistence.enabled=true or mode=standalone" }}
{{- end }}
{{- if and $persistence.existingClaim (or $distributed (gt (int .Values.drivesPerNode) 1) (not $persistence.enabled)) }}
  {{- fail "persistence.existingClaim is one drive: set mode=standalone, drivesPerNode=1 and persistence.enabled=true" }}
{{- end }}
{{- if and .Values.tls.enabled (not .Values.tls.certSecret) }}
  {{- fail "TLS needs a certificate: set tls.certSecret" }}
{{- end }}
{{- if and .Values.ingress.enabled (not .Values.ingress.hosts) }}
  {{- fail "the ingress has no host: set ingress.hosts" }}
{{- end }}
{{- if and .Values.consoleIngress.enabled (not .Values.consoleIngress.hosts) }}
  {{- fail "the consoleIngress has no host: set consoleIngress.hosts" }}
{{- end }}
{{- if and .Values.websiteIngress.enabled (not (and .Values.website.enabled .Values.websiteIngress.hosts)) }}
  {{- fail "the websiteIngress has no listener or no host: set website.enabled and websiteIngress.hosts" }}
{{- end }}
{{- range $name, $_ := .Values.environment }}
  {{- if regexMatch "^(SARSEN|MINIO)_(ADDRESS|ARGS|CERTS_DIR|ENDPOINTS|SETUP_FILE|STATE_DIR|VOLUMES|ROOT_(USER|PASSWORD)(_FILE)?)$" $name }}
    {{- fail (printf "environment.%s conflicts with a setting of the chart: remove it" $name) }}
  {{- end }}
{{- end }}
{{- end }}
