{{- if or .Release.IsUpgrade .Values.settings }}
{{- $name := include "caskade.name" . }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-check
  annotations:
    # Not before a rollback, which must work while a pod is down.
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels: {app.kubernetes.io/part-of: {{ $name }}, app.kubernetes.io/component: check}
    spec:
      restartPolicy: Never
      {{- include "caskade.pod" . | nindent 6 }}
      containers:
        {{- if .Release.IsUpgrade }}
        - name: cluster
          {{- include "caskade.container" . | nindent 10 }}
          command: [bash, -c]
          args:
            - |
              {{- .Files.Get "scripts/before-upgrade" | trim | nindent 14 }}
            - before-upgrade
            - {{ $name }}
            - "{{ .Values.nodes }}"
            - "{{ include "caskade.isRedundant" . }}"
            {{- include "caskade.connection" . | nindent 12 }}
          env:
            - name: CASKADE_PASSWORD
              valueFrom: {{ include "caskade.fromSecret" (list . "password") }}
          resources:
            limits: {cpu: 100m, memory: 128Mi}
          {{- if .Values.tls.existingSecret }}
          volumeMounts:
            - {name: tls, mountPath: /etc/caskade-tls, readOnly: true}
          {{- end }}
        {{- end }}
        {{- if .Values.settings }}
        # As flags, because a node only warns of an unknown variable. Settings that need files are left to the nodes.
        - name: settings
          {{- include "caskade.container" . | nindent 10 }}
          command: [caskd, config, --insecure]
          args:
            - --redirect={{ .Values.redirect }}
            {{- range $key, $value := omit .Values.settings "aclfile" "insecure" "log_file" "tls_auth_clients" "tls_ca" }}
            - {{ printf "--%s=%s" (replace "_" "-" $key) (include "caskade.literal" $value) | quote }}
            {{- end }}
          resources:
            limits: {cpu: 100m, memory: 128Mi}
        {{- end }}
      {{- if and .Release.IsUpgrade .Values.tls.existingSecret }}
      volumes:
        - {{ include "caskade.authority" . }}
      {{- end }}
{{- end }}
