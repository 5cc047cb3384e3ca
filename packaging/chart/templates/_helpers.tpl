{{/* The name of the objects, and the only label of the selectors, which cannot change in an existing StatefulSet. */}}
{{- define "caskade.name" -}}
{{- $name := contains "caskade" .Release.Name | ternary .Release.Name (print .Release.Name "-caskade") -}}
{{- $name = .Values.fullnameOverride | default $name -}}
{{- /* The name of a CronJob has at most 52 characters, with its suffix. */ -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,43}$" $name) -}}
{{- fail (printf "the name %s must begin with a letter, and have at most 44 letters, digits or hyphens; set fullnameOverride" $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{- define "caskade.secret" -}}
{{ .Values.auth.existingSecret | default (include "caskade.name" .) }}
{{- end }}

{{/* The source of a variable. Takes the context and a key of auth.keys. */}}
{{- define "caskade.fromSecret" -}}
{secretKeyRef: {name: {{ include "caskade.secret" (first .) | quote }}, key: {{ get (first .).Values.auth.keys (last .) | quote }}}}
{{- end }}

{{/* The addresses of at most three pods, so that a larger number of nodes restarts none. Takes the context and a suffix. */}}
{{- define "caskade.founders" -}}
{{- $name := include "caskade.name" (first .) -}}
{{- range $index := until (min 3 (first .).Values.nodes | int) -}}
{{ if $index }},{{ end }}{{ $name }}-{{ $index }}.{{ $name }}-nodes{{ last $ }}
{{- end -}}
{{- end }}

{{/* Empty if each key has one copy: no wait makes a stop safe then. */}}
{{- define "caskade.isRedundant" -}}
{{ if gt (min .Values.nodes (dig "replicas" 2 (.Values.settings | default dict))) 1 }}yes{{ end }}
{{- end }}

{{/* A value for a variable or an argument. Helm would print 3600000 as 3.6e+06, and Kubernetes would expand $(NAME). */}}
{{- define "caskade.literal" -}}
{{ if kindIs "string" . }}{{ replace "$" "$$" . }}{{ else }}{{ toJson . }}{{ end }}
{{- end }}

{{- define "caskade.checkSettings" -}}
{{- $elsewhere := dict "redirect" "redirect" "together" "together" "sentinel_open" "sentinelOpen" "tls_cert" "tls" "tls_key" "tls"
    "requirepass" "auth" "http_token" "auth" "cluster_secret_file" "auth" "cluster_second_secret_file" "auth" -}}
{{- $fixed := list "data_dir" "listen" "peer_listen" "http_listen" "advertise" "bootstrap" "bootstrap_expect" "name" "zone" "join_afresh" -}}
{{- if and .Values.sentinelOpen (not .Values.sentinelPort) -}}
{{- fail "sentinelOpen needs sentinelPort, because it opens only that port" -}}
{{- end -}}
{{- if and .Values.auth.secondClusterKey (not .Values.auth.existingSecret) -}}
{{- fail "auth.secondClusterKey needs auth.existingSecret, because the secret of the chart is immutable" -}}
{{- end -}}
{{- if eq (.Values.auth.secondClusterKey | default "") .Values.auth.keys.cluster -}}
{{- fail "auth.secondClusterKey and auth.keys.cluster name the same key; a swap changes both" -}}
{{- end -}}
{{- range $key, $value := .Values.settings -}}
{{- if hasKey $elsewhere $key -}}
{{- fail (printf "the chart sets settings.%s itself; use the value %s" $key (get $elsewhere $key)) -}}
{{- else if has $key $fixed -}}
{{- fail (printf "the chart sets settings.%s itself; remove it" $key) -}}
{{- else if and (eq $key "tls_ca") (not (hasKey $.Values.settings "tls_auth_clients")) -}}
{{- fail "settings.tls_ca needs settings.tls_auth_clients=optional, because the hooks and jobs of the chart have no certificate" -}}
{{- else if and (eq $key "tls_auth_clients") (has (toString $value | lower) (list "yes" "true")) -}}
{{- fail "settings.tls_auth_clients cannot be yes, because the hooks and jobs of the chart have no certificate" -}}
{{- end -}}
{{- end -}}
{{- end }}

{{/* The metadata of a job's pod. Takes the context and the job. Lacks the label that the services and the disruption budget select. */}}
{{- define "caskade.jobMetadata" -}}
{{- $own := dict "app.kubernetes.io/part-of" (include "caskade.name" (first .)) "app.kubernetes.io/component" (last .) -}}
labels: {{ omit ((first .).Values.podLabels | default dict) "app.kubernetes.io/name" | merge $own | toJson }}
{{- with (first .).Values.podAnnotations }}
annotations: {{ toJson . }}
{{- end }}
{{- end }}

{{/* The fields that all pods share. */}}
{{- define "caskade.pod" -}}
automountServiceAccountToken: false
# The variables that describe the services would begin with CASKADE_, like settings.
enableServiceLinks: false
{{- with .Values.podSecurityContext }}
securityContext: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $key, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* The fields that all containers share. */}}
{{- define "caskade.container" -}}
image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- with .Values.image.pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* The flags by which caskctl reaches the cluster from a job. */}}
{{- define "caskade.connection" -}}
- --addr={{ include "caskade.founders" (list . (printf ".%s.svc:7900" .Release.Namespace)) }}
{{- if .Values.tls.existingSecret }}
- --tls
- --cacert=/etc/caskade-tls/ca.crt
{{- end }}
{{- end }}

{{/* The volume with the certificate authority. A job does not receive the private key. */}}
{{- define "caskade.authority" -}}
{name: tls, secret: {secretName: {{ quote .Values.tls.existingSecret }}, items: [{key: ca.crt, path: ca.crt}]}}
{{- end }}
