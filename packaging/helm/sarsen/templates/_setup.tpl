{{/* Translates the values to a setup file. See docs/deploy/setup-file.md. */}}
{{- define "sarsen.setupFile" -}}
{{- $file := dict "groups" (.Values.groups | default list) "settings" (.Values.settings | default dict) }}
{{- range $section, $template := dict "buckets" "sarsen.bucket" "policies" "sarsen.policy" "users" "sarsen.user" }}
  {{- $entries := list }}
  {{- range get $.Values $section | default list }}
    {{- $entries = include $template . | mustFromJson | append $entries }}
  {{- end }}
  {{- $_ := set $file $section $entries }}
{{- end }}
{{- toPrettyJson $file }}
{{- end }}

{{/*
A bucket, as JSON. False values are omitted: they are boilerplate in MinIO's values, even beside
`objectlocking: true`, but in a setup file they conflict with a bucket that has the feature.
*/}}
{{- define "sarsen.bucket" -}}
{{- if .purge }}
  {{- fail (printf "bucket %s: the chart never deletes data: remove purge" .name) }}
{{- end }}
{{- $bucket := pick . "name" "quota" "tags" }}
{{- range $field, $value := dict "anonymous" .policy "versioning" .versioning "objectLock" .objectlocking }}
  {{- if $value }}
    {{- $_ := set $bucket $field $value }}
  {{- end }}
{{- end }}
{{- toJson $bucket }}
{{- end }}

{{/* A user, as JSON. */}}
{{- define "sarsen.user" -}}
{{- $user := pick . "accessKey" "enabled" }}
{{- if and .existingSecret .existingSecretKey (not .secretKey) }}
  {{- $_ := set $user "secretKey" (dict "file" (printf "/user-secrets/%s/%s" .existingSecret .existingSecretKey)) }}
{{- else if and (ge (len (.secretKey | default "")) 8) (not .existingSecret) }}
  {{- $_ := set $user "secretKey" (dict "file" (printf "/setup/%s" (include "sarsen.secretKeyFile" .))) }}
{{- else }}
  {{- fail (printf "user %s needs one secret key: set either secretKey (8 characters or more), or existingSecret and existingSecretKey" .accessKey) }}
{{- end }}
{{- if hasKey . "policy" }}
  {{- $_ := set $user "policies" (regexSplit `\s*,\s*` (trim .policy) -1 | compact) }}
{{- end }}
{{- toJson $user }}
{{- end }}

{{/* The file with a user's secret key. An access key may have characters that a file name may not. */}}
{{- define "sarsen.secretKeyFile" -}}
user-{{ sha256sum .accessKey | trunc 32 }}
{{- end }}

{{/* A policy, as JSON. */}}
{{- define "sarsen.policy" -}}
{{- $statements := list }}
{{- range .statements }}
  {{- $statement := dict "Effect" (.effect | default "Allow") "Action" .actions }}
  {{- with .resources }}
    {{- $_ := set $statement "Resource" . }}
  {{- end }}
  {{- with .conditions }}
    {{- $_ := set $statement "Condition" (include "sarsen.condition" (dict "policy" $.name "conditions" .) | mustFromJson) }}
  {{- end }}
  {{- $statements = append $statements $statement }}
{{- end }}
{{- toJson (dict "name" .name "document" (dict "Version" "2012-10-17" "Statement" $statements)) }}
{{- end }}

{{/*
Merges a list of conditions into one Condition element, as JSON. The value of an operator is a map,
or the text of a JSON object without its braces. A lost condition could grant access, so text that
does not parse and a repeated key are errors.
*/}}
{{- define "sarsen.condition" -}}
{{- $element := dict }}
{{- range .conditions }}
  {{- range $operator, $tests := . }}
    {{- $count := len $tests }}
    {{- if kindIs "string" $tests }}
      {{- /* The parser keeps only the last of two equal keys, so count the colons outside strings. */}}
      {{- $count = regexReplaceAll `"(\\.|[^"\\])*"|[^:]` $tests "" | len }}
      {{- $tests = printf "{%s}" $tests | fromJson }}
    {{- end }}
    {{- if or (empty $tests) (hasKey $tests "Error") }}
      {{- fail (printf `policy %s: the condition %s is invalid: write a map, or text such as '"aws:username": "ann"'` $.policy $operator) }}
    {{- end }}
    {{- $merged := get $element $operator | default dict }}
    {{- $expected := add (len $merged) $count }}
    {{- range $key, $value := $tests }}
      {{- $_ := set $merged $key $value }}
    {{- end }}
    {{- if ne (len $merged) $expected }}
      {{- fail (printf "policy %s: the condition %s repeats a key: give each key once, with a list of values" $.policy $operator) }}
    {{- end }}
    {{- $_ := set $element $operator $merged }}
  {{- end }}
{{- end }}
{{- toJson $element }}
{{- end }}
