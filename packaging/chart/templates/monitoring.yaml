{{- if .Values.monitoring.enabled }}
{{- $name := include "caskade.name" . }}
{{- $labels := merge (dict "app.kubernetes.io/name" $name) (.Values.monitoring.labels | default dict) }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {app.kubernetes.io/name: {{ $name }}}
  endpoints:
    # Only the service of the nodes has this port.
    - port: http
      path: /metrics
      interval: {{ .Values.monitoring.interval }}
      authorization:
        credentials: {name: {{ include "caskade.secret" . | quote }}, key: {{ quote .Values.auth.keys.metrics }}}
      # The address of a pod changes with each restart.
      relabelings:
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
      {{- with .Values.tls.existingSecret }}
      scheme: https
      tlsConfig:
        serverName: {{ $name }}.{{ $.Release.Namespace }}.svc
        ca:
          secret: {name: {{ quote . }}, key: ca.crt}
      {{- end }}
{{- if .Values.monitoring.alerts }}
{{- $interval := .Values.monitoring.interval }}
{{- if gt (mul (regexFind "[0-9]+" $interval | atoi) (hasSuffix "m" $interval | ternary 60 1)) 120 }}
{{- fail "monitoring.interval exceeds 2m, so the alerts on rates lack samples; lower it, or set monitoring.alerts=false" }}
{{- end }}
{{- $own := printf "job=%q,namespace=%q" $name .Release.Namespace }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  groups:
    - name: {{ $name }}
      rules:
        # A pod without a machine is no target, so CaskadeNodeDown does not fire for it.
        - alert: CaskadePodMissing
          expr: (count(up{ {{- $own -}} }) or vector(0)) < {{ .Values.nodes }}
          for: 5m
          labels: {severity: critical, job: {{ $name }}, namespace: {{ quote .Release.Namespace }}}
          annotations:
            summary: Fewer than {{ .Values.nodes }} pods have an address
            action: Look for the cause with `kubectl describe pods`.
        {{- if .Values.backup.destination }}
        # CaskadeBackupOld needs a first backup.
        - alert: CaskadeBackupMissing
          expr: max(caskade_last_backup_timestamp_seconds{ {{- $own -}} }) == 0
          for: 2d
          labels: {severity: warning, job: {{ $name }}, namespace: {{ quote .Release.Namespace }}}
          annotations:
            summary: The scheduled backup has never succeeded
            action: Look for the cause with `kubectl logs --selector app.kubernetes.io/component=backup`.
        {{- end }}
        {{- /* Each rule reads only this release, so that a healthy cluster hides no fault of another one. */}}
        {{- range required "the chart lacks alerts.yml" (.Files.Get "alerts.yml" | fromYaml).groups }}
        {{- range .rules }}
        {{- if not (contains "caskctl_standby" .expr) }}
        {{- $expr := regexReplaceAll `\b(caskade_\w+|up\b)` (replace `{job="caskade"}` "" .expr) (printf "${1}{%s}" $own) | replace "}{" "," }}
        {{- $scoped := dict "expr" $expr "labels" (dict "job" $name "namespace" $.Release.Namespace) }}
        {{- merge $scoped . | list | toYaml | nindent 8 }}
        {{- end }}
        {{- end }}
        {{- end }}
{{- end }}
{{- end }}
