{{- $name := include "caskade.name" . }}
{{- $tls := .Values.tls.existingSecret }}
{{- /* Helm runs the hooks of the revision to which it returns, so an installation needs that of a rollback, too. */}}
{{- range $job, $events := dict "check" "pre-install,pre-upgrade" "rollback" "pre-rollback" }}
{{- $mode := "members" }}
{{- if and (eq $job "check") $.Release.IsUpgrade }}
{{- $mode = include "caskade.isRedundant" $ | empty | ternary "cluster" "restarts" }}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $job }}
  namespace: {{ quote $.Release.Namespace }}
  annotations:
    helm.sh/hook: {{ $events }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 86400
  template:
    metadata: {{- include "caskade.jobMetadata" (list $ $job) | nindent 6 }}
    spec:
      restartPolicy: Never
      {{- include "caskade.pod" $ | nindent 6 }}
      containers:
        - name: cluster
          {{- include "caskade.container" $ | nindent 10 }}
          command: [bash, -c]
          args:
            - |
              {{- $.Files.Get "scripts/before-upgrade" | trim | nindent 14 }}
            - before-upgrade
            - {{ $name }}
            - "{{ $.Values.nodes }}"
            - {{ $mode }}
            {{- include "caskade.connection" $ | nindent 12 }}
          env:
            - {name: NAMESPACE, value: {{ quote $.Release.Namespace }}}
            {{- if eq $job "rollback" }}
            - {name: RELEASE, value: {{ quote $.Release.Name }}}
            - {name: REVISION, value: {{ quote $.Release.Revision }}}
            {{- end }}
            # The secrets may not exist before an installation.
            - name: CASKADE_PASSWORD
              valueFrom:
                secretKeyRef: {name: {{ include "caskade.secret" $ | quote }}, key: {{ quote $.Values.auth.keys.password }}, optional: true}
          resources:
            limits: {cpu: 100m, memory: 128Mi}
          {{- if $tls }}
          volumeMounts:
            - {name: tls, mountPath: /etc/caskade-tls, readOnly: true}
          {{- end }}
        {{- if and (eq $job "check") $.Values.settings }}
        # As flags, because a node only warns of an unknown variable. Settings that need files are left to the nodes.
        - name: settings
          {{- include "caskade.container" $ | nindent 10 }}
          command: [caskd, config, --insecure]
          args:
            - --redirect={{ $.Values.redirect }}
            {{- range $key, $value := omit $.Values.settings "aclfile" "insecure" "log_file" "tls_auth_clients" "tls_ca" }}
            - {{ printf "--%s=%s" (replace "_" "-" $key) (include "caskade.literal" $value) | quote }}
            {{- end }}
          resources:
            limits: {cpu: 100m, memory: 128Mi}
        {{- end }}
      {{- if $tls }}
      volumes:
        - {name: tls, secret: {secretName: {{ quote $tls }}, items: [{key: ca.crt, path: ca.crt}], optional: true}}
      {{- end }}
{{- end }}
