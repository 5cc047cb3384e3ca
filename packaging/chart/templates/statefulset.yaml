{{- include "caskade.checkSettings" . -}}
{{- $name := include "caskade.name" . -}}
{{- $tls := .Values.tls.existingSecret -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {app.kubernetes.io/name: {{ $name }}}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.nodes }}
  # All at once: after a power failure no node is ready before a majority of the voters runs.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: {{ $name }}}
  template:
    metadata:
      labels: {{- merge (dict "app.kubernetes.io/name" $name) (.Values.podLabels | default dict) | toYaml | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      # A node hands its partitions over before it stops; it waits up to 4 minutes for copies that others still make.
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      {{- include "caskade.pod" . | nindent 6 }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: {{ $name }}}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: {{ $name }}}
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: {{ $name }}}
      containers:
        - name: caskd
          {{- include "caskade.container" . | nindent 10 }}
          command: [bash, -ec]
          args:
            - |
              # Kubernetes lets the group read a secret; caskd demands a file that only its owner can read.
              install -m 600 /etc/caskade/cluster /run/caskade/secret
              {{- if .Values.auth.secondClusterKey }}
              install -m 600 /etc/caskade/second /run/caskade/second
              export CASKADE_CLUSTER_SECOND_SECRET_FILE=/run/caskade/second
              {{- end }}
              # The image listens only on IPv4.
              if [[ $POD_IP == *:* ]]; then
                export CASKADE_LISTEN=[::]:7900 CASKADE_PEER_LISTEN=[::]:7901 CASKADE_HTTP_LISTEN=[::]:7908
                {{- if .Values.sentinelPort }}
                export CASKADE_SENTINEL_LISTEN=[::]:26379
                {{- end }}
              fi
              # A node that has left joins as a new one in a new pod. It must not when only its container restarts,
              # because that happens before the scale-down. /tmp lasts as long as the pod, also over a reboot.
              test -e /tmp/.started || export CASKADE_JOIN_AFRESH=true
              touch /tmp/.started
              sync /tmp
              {{- if $tls }}
              # The profile by which caskctl and casktop connect in this container.
              cat >/run/caskade/config.toml <<END
              default = "pod"
              [profile.pod]
              addr = ["$CASKADE_ADVERTISE:7900"]
              tls = true
              cacert = "/etc/caskade-tls/ca.crt"
              END
              {{- end }}
              exec env --unset=CASKADE_PASSWORD caskd
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # Kubernetes 1.35 copies the zone of the machine to the pod. Before that the label is absent: no zones.
            - name: CASKADE_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - {name: CASKADE_ADVERTISE, value: $(POD_NAME).{{ $name }}-nodes.$(NAMESPACE).svc}
            - name: CASKADE_BOOTSTRAP
              value: {{ include "caskade.founders" (list . ":7901") }}
            # A cluster is created only if all of these answer and are empty, so a pod that has lost its volume creates none.
            - {name: CASKADE_BOOTSTRAP_EXPECT, value: "{{ min 3 .Values.nodes }}"}
            - {name: CASKADE_CLUSTER_SECRET_FILE, value: /run/caskade/secret}
            # With standalone, clients see a single Redis server. Cluster clients need "cluster" instead
            # (docs/clients.md#which-setting-a-client-needs).
            - {name: CASKADE_REDIRECT, value: {{ .Values.redirect }}}
            - name: CASKADE_REQUIREPASS
              valueFrom: {{ include "caskade.fromSecret" (list . "password") }}
            - name: CASKADE_HTTP_TOKEN
              valueFrom: {{ include "caskade.fromSecret" (list . "metrics") }}
            # For caskctl, which you run in this container.
            - name: CASKADE_PASSWORD
              valueFrom: {{ include "caskade.fromSecret" (list . "password") }}
            {{- if $tls }}
            - {name: XDG_CONFIG_HOME, value: /run}
            - {name: CASKADE_TLS_CERT, value: /etc/caskade-tls/tls.crt}
            - {name: CASKADE_TLS_KEY, value: /etc/caskade-tls/tls.key}
            {{- end }}
            - {name: CASKADE_SINGLE_MASTER, value: {{ .Values.singleMaster | quote }}}
            {{- if .Values.sentinelPort }}
            - {name: CASKADE_SENTINEL_LISTEN, value: "0.0.0.0:26379"}
            {{- end }}
            {{- if .Values.sentinelOpen }}
            - {name: CASKADE_SENTINEL_OPEN, value: "true"}
            {{- end }}
            {{- with .Values.together }}
            - {name: CASKADE_TOGETHER, value: {{ join "," . | quote }}}
            {{- end }}
            {{- range $key, $value := .Values.settings }}
            - {name: CASKADE_{{ upper $key }}, value: {{ include "caskade.literal" $value | quote }}}
            {{- end }}
          {{- /* Two nodes refuse writes while one is down, however long it has waited. */}}
          {{- $writesAlone := dig "min_replicas_to_write" "auto" (.Values.settings | default dict) | toString | eq "0" }}
          {{- if and (include "caskade.isRedundant" .) (or (gt (int .Values.nodes) 2) $writesAlone) }}
          # Kubernetes may update this pod while another one is down, and no disruption budget applies to an update.
          lifecycle:
            preStop:
              exec:
                command:
                  - bash
                  - -c
                  - |
                    {{- .Files.Get "scripts/before-stop" | trim | nindent 20 }}
                  - before-stop
                  - {{ $name }}.{{ .Release.Namespace }}.svc
                  - "{{ sub .Values.terminationGracePeriodSeconds 40 }}"
          {{- end }}
          ports:
            - {name: redis, containerPort: 7900}
            - {name: peers, containerPort: 7901}
            - {name: http, containerPort: 7908}
            {{- if .Values.sentinelPort }}
            - {name: sentinel, containerPort: 26379}
            {{- end }}
          # A node with much data reads it before it serves, and is alive meanwhile.
          startupProbe:
            httpGet: {path: /livez, port: http{{ if $tls }}, scheme: HTTPS{{ end }}}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /livez, port: http{{ if $tls }}, scheme: HTTPS{{ end }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # A node that restarts is ready when its copies have caught up: only then does a rolling update stop the next.
          readinessProbe:
            httpGet: {path: /readyz, port: http{{ if $tls }}, scheme: HTTPS{{ end }}}
            periodSeconds: 2
            timeoutSeconds: 2
          {{- with .Values.resources }}
          resources: {{- toYaml . | nindent 12 }}
          {{- end }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/caskade}
            - {name: secret, mountPath: /etc/caskade, readOnly: true}
            - {name: run, mountPath: /run/caskade}
            - {name: tmp, mountPath: /tmp}
            {{- if $tls }}
            - {name: tls, mountPath: /etc/caskade-tls, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: secret
          secret:
            secretName: {{ include "caskade.secret" . | quote }}
            items:
              - {key: {{ quote .Values.auth.keys.cluster }}, path: cluster}
              {{- with .Values.auth.secondClusterKey }}
              - {key: {{ quote . }}, path: second}
              {{- end }}
        - name: run
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        - name: tmp
          emptyDir: {}
        {{- if $tls }}
        # The node reads these files in place, so that it notices a renewal. The mode is 0440.
        - name: tls
          secret: {secretName: {{ quote $tls }}, defaultMode: 288}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.volume.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.volume.size }}}
