{{- include "sarsen.validate" . }}
{{- /* `helm template` skips the lookup. */}}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "sarsen.fullname" .) }}
{{- include "sarsen.validateLayout" (dict "root" . "installed" $installed) }}
{{- $distributed := eq .Values.mode "distributed" }}
{{- $persistence := .Values.persistence }}
{{- $drives := untilStep 1 (int (add1 .Values.drivesPerNode)) 1 }}
{{- $secret := .Values.existingSecret | default (include "sarsen.fullname" .) }}
{{- $scheme := include "sarsen.scheme" . }}
{{- $environment := .Values.environment | default dict }}
{{- $userSecrets := dict }}
{{- range .Values.users }}
  {{- with .existingSecret }}
    {{- $_ := set $userSecrets (printf "users-%s" (sha256sum . | trunc 16)) . }}
  {{- end }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "sarsen.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "sarsen.labels" . | nindent 4 }}
spec:
  serviceName: {{ include "sarsen.headlessService" . }}
  replicas: {{ ternary .Values.replicas 1 $distributed }}
  # No pod becomes ready until a majority is running.
  podManagementPolicy: Parallel
  updateStrategy:
    # A ready pod may still be healing, so readiness does not show that the next pod can stop.
    type: {{ ternary "OnDelete" "RollingUpdate" $distributed }}
  selector:
    matchLabels: {{- include "sarsen.selectorLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (include "sarsen.selectorLabels" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      enableServiceLinks: false
      serviceAccountName: {{ include "sarsen.serviceAccountName" . | quote }}
      automountServiceAccountToken: {{ .Values.serviceAccount.automountServiceAccountToken }}
      # A stopping node waits up to 10 seconds for healing and 30 for requests.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
        {{- with .Values.securityContext }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- range $key := list "imagePullSecrets" "nodeSelector" "priorityClassName" "tolerations" "topologySpreadConstraints" "affinity" }}
      {{- with get $.Values $key }}
      {{ $key }}: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      {{- if and $distributed (not .Values.affinity) }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "sarsen.selectorLabels" . | nindent 20 }}
      {{- end }}
      containers:
        - name: sarsen
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - server
            - {{ include "sarsen.drives" . | quote }}
            - --console-address=:9001
            {{- if .Values.website.enabled }}
            - --website-address=:9002
            {{- end }}
          env:
            - name: SARSEN_ROOT_USER
              valueFrom:
                secretKeyRef: {name: {{ $secret | quote }}, key: rootUser}
            - name: SARSEN_ROOT_PASSWORD
              valueFrom:
                secretKeyRef: {name: {{ $secret | quote }}, key: rootPassword}
            - name: SARSEN_STATE_DIR
              value: /state
            - name: SARSEN_SETUP_FILE
              value: /setup/setup.yaml
            {{- if not (pick $environment "SARSEN_SERVER_URL" "MINIO_SERVER_URL") }}
            - name: SARSEN_SERVER_URL
              value: {{ include "sarsen.serverUrl" . | quote }}
            {{- end }}
            {{- if or .Values.tls.enabled .Values.trustedCertsSecret }}
            - name: SARSEN_CERTS_DIR
              value: /certs
            {{- end }}
            {{- range $name, $value := $environment }}
            - name: {{ $name | quote }}
              {{- /* Helm reads numbers as floats, and would print 1000000 as 1e+06. */}}
              value: {{ ternary (int64 $value) $value (kindIs "float64" $value) | quote }}
            {{- end }}
          ports:
            # Clients and other nodes share this port.
            - name: {{ $scheme }}
              containerPort: 9000
            - name: {{ $scheme }}-console
              containerPort: 9001
            {{- if .Values.website.enabled }}
            - name: {{ $scheme }}-website
              containerPort: 9002
            {{- end }}
          # Only the readiness probe depends on other pods: a pod that waits for its peers must not
          # be restarted.
          startupProbe:
            httpGet: {path: /minio/health/live, port: 9000, scheme: {{ upper $scheme }}}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /minio/health/live, port: 9000, scheme: {{ upper $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /minio/health/ready, port: 9000, scheme: {{ upper $scheme }}}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            {{- range $drives }}
            - {name: data{{ . }}, mountPath: /data{{ . }}}
            {{- end }}
            - {name: state, mountPath: /state}
            - {name: tmp, mountPath: /tmp}
            {{- if .Values.tls.enabled }}
            - {name: certs, mountPath: /certs, readOnly: true}
            {{- end }}
            {{- if .Values.trustedCertsSecret }}
            - {name: trusted-certs, mountPath: /certs/CAs, readOnly: true}
            {{- end }}
            - {name: setup, mountPath: /setup, readOnly: true}
            {{- range $volume, $name := $userSecrets }}
            - {name: {{ $volume }}, mountPath: "/user-secrets/{{ $name }}", readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        # The image keeps the client's configuration here.
        - {name: tmp, emptyDir: {}}
        {{- if not $persistence.enabled }}
        {{- range $drives }}
        - {name: data{{ . }}, emptyDir: {}}
        {{- end }}
        - {name: state, emptyDir: {}}
        {{- end }}
        {{- with $persistence.existingClaim }}
        - name: data1
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
        {{- if .Values.tls.enabled }}
        - name: certs
          secret:
            secretName: {{ .Values.tls.certSecret | quote }}
            items:
              - {key: {{ .Values.tls.publicCrt | quote }}, path: public.crt}
              - {key: {{ .Values.tls.privateKey | quote }}, path: private.key}
        {{- end }}
        {{- with .Values.trustedCertsSecret }}
        - name: trusted-certs
          secret: {secretName: {{ quote . }}}
        {{- end }}
        - name: setup
          secret: {secretName: {{ include "sarsen.fullname" . }}-setup}
        {{- range $volume, $name := $userSecrets }}
        # Optional, so that the missing Secret of one user does not stop S3 for all.
        - name: {{ $volume }}
          secret: {secretName: {{ quote $name }}, optional: true}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- if $persistence.enabled }}
  volumeClaimTemplates:
    {{- if not $persistence.existingClaim }}
    {{- range $drives }}
    {{- include "sarsen.claim" (dict "name" (printf "data%d" .) "size" $persistence.size "persistence" $persistence) | nindent 4 }}
    {{- end }}
    {{- end }}
    {{- include "sarsen.claim" (merge (dict "name" "state" "persistence" $persistence) $persistence.state) | nindent 4 }}
  {{- end }}
