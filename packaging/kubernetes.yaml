# Generated from packaging/chart by packaging/manifest.
#
# A cluster of three nodes on Kubernetes. Build the image of packaging/Dockerfile, and push it to where your machines
# pull images. Then begin with the secrets:
#
#   kubectl create secret generic caskade --from-literal=cluster="$(head -c 32 /dev/urandom | base64)" \
#       --from-literal=password="$(head -c 24 /dev/urandom | base64)" --from-literal=metrics="$(head -c 24 /dev/urandom | base64)"
#   kubectl apply --filename packaging/kubernetes.yaml
#   kubectl exec caskade-0 -- caskctl wait healthy --timeout 10m
#
# To add a node: kubectl scale statefulset caskade --replicas 4. Before you remove one, move its data away:
# kubectl exec caskade-0 -- caskctl plan leave NODE --commit --wait. Its container then ends with code 78 until you scale
# down. A new pod on its volume joins as a new node.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: caskade
spec:
  # Each key has two copies: a drained machine must not take the second one before the first is back.
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: caskade}
---
apiVersion: v1
kind: Service
metadata:
  name: caskade
  labels: {app.kubernetes.io/name: caskade}
spec:
  type: ClusterIP
  # For clients: any node that is ready takes any request.
  selector: {app.kubernetes.io/name: caskade}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
---
apiVersion: v1
kind: Service
metadata:
  name: caskade-nodes
  labels: {app.kubernetes.io/name: caskade}
spec:
  # Gives each pod a name in DNS, also before it is ready: the nodes must find each other first.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: caskade}
  ports:
    - {name: peers, port: 7901}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: caskade
  labels: {app.kubernetes.io/name: caskade}
spec:
  serviceName: caskade-nodes
  replicas: 3
  # All at once: after a power failure no node is ready before a majority of the voters runs.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: caskade}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: caskade
    spec:
      # A node hands its partitions over before it stops; it waits up to 4 minutes for copies that others still make.
      terminationGracePeriodSeconds: 300
      automountServiceAccountToken: false
      # The variables that describe the services would begin with CASKADE_, like settings.
      enableServiceLinks: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: caskade}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: caskade}
      containers:
        - name: caskd
          image: caskade:0.6.0
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          command: [bash, -ec]
          args:
            - |
              # Kubernetes lets the group read a secret; caskd demands a file that only its owner can read.
              install -m 600 /etc/caskade/cluster /run/caskade/secret
              # The image listens only on IPv4.
              if [[ $POD_IP == *:* ]]; then
                export CASKADE_LISTEN=[::]:7900 CASKADE_PEER_LISTEN=[::]:7901 CASKADE_HTTP_LISTEN=[::]:7908
              fi
              # A node that has left joins as a new one in a new pod. It must not when only its container restarts,
              # because that happens before the scale-down. /tmp lasts as long as the pod, also over a reboot.
              test -e /tmp/.started || export CASKADE_JOIN_AFRESH=true
              touch /tmp/.started
              sync /tmp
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
            - {name: CASKADE_ADVERTISE, value: $(POD_NAME).caskade-nodes.$(NAMESPACE).svc}
            - name: CASKADE_BOOTSTRAP
              value: caskade-0.caskade-nodes:7901,caskade-1.caskade-nodes:7901,caskade-2.caskade-nodes:7901
            # A cluster is created only if all of these answer and are empty, so a pod that has lost its volume creates none.
            - {name: CASKADE_BOOTSTRAP_EXPECT, value: "3"}
            - {name: CASKADE_CLUSTER_SECRET_FILE, value: /run/caskade/secret}
            # With standalone, clients see a single Redis server. Cluster clients need "cluster" instead
            # (docs/clients.md#which-setting-a-client-needs).
            - {name: CASKADE_REDIRECT, value: standalone}
            - name: CASKADE_REQUIREPASS
              valueFrom: {secretKeyRef: {name: "caskade", key: "password"}}
            - name: CASKADE_HTTP_TOKEN
              valueFrom: {secretKeyRef: {name: "caskade", key: "metrics"}}
            # For caskctl, which you run in this container.
            - name: CASKADE_PASSWORD
              valueFrom: {secretKeyRef: {name: "caskade", key: "password"}}
            - {name: CASKADE_SINGLE_MASTER, value: "false"}
          # Kubernetes may update this pod while another one is down, and no disruption budget applies to an update.
          lifecycle:
            preStop:
              exec:
                command:
                  - bash
                  - -c
                  - |
                    #!/usr/bin/env bash
                    # Delays the stop of this node while the cluster needs it, for at most $2 seconds. $1 is the host name of the clients' service.
                    misses=0 absences=0
                    while ((SECONDS < $2)); do
                        # An uninstallation deletes the service first, and stops all nodes. The other name rules out a failure of DNS.
                        if ! timeout 2 getent hosts "$1" >/dev/null && timeout 2 getent hosts kubernetes.default.svc >/dev/null; then
                            ((++absences < 3)) || exit 0
                        else
                            absences=0
                        fi
                        status=$(timeout 5 caskctl --json status | tr -d ' \n')
                        if [[ $status == *'"state":"serving"'* && $status =~ \"node_id\":\"([^\"]+) ]]; then
                            misses=0
                            timeout 15 caskctl node can-stop "${BASH_REMATCH[1]}" && exit
                        elif ((++misses == 5)); then
                            # A node that has not served for longer than an election protects no key.
                            exit 0
                        fi
                        sleep 2
                    done
                    echo "the cluster still needs this node after $2 s; keys may be unavailable until it returns" >&2
                    exit 1
                  - before-stop
                  - caskade
                  - "260"
          ports:
            - {name: redis, containerPort: 7900}
            - {name: peers, containerPort: 7901}
            - {name: http, containerPort: 7908}
          # A node with much data reads it before it serves, and is alive meanwhile.
          startupProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # A node that restarts is ready when its copies have caught up: only then does a rolling update stop the next.
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: "1"
              memory: 2Gi
          volumeMounts:
            - {name: data, mountPath: /var/lib/caskade}
            - {name: secret, mountPath: /etc/caskade, readOnly: true}
            - {name: run, mountPath: /run/caskade}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: secret
          secret:
            secretName: "caskade"
            items:
              - {key: "cluster", path: cluster}
        - name: run
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 50Gi}
