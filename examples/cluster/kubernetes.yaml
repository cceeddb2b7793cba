# Three nodes that are one broker. The image is built by packaging/docker/Dockerfile.
#
#   kubectl create secret generic warren --from-literal=secret="$(openssl rand -hex 32)"
#   kubectl apply --filename examples/cluster/kubernetes.yaml
#
# Give each cluster a secret of its own: pods get each other's addresses, and one with an empty volume joins whoever knows its secret.

apiVersion: v1
kind: Service
metadata:
  name: warren-nodes
spec:
  # For the nodes themselves: they find each other before they are ready.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: warren }
  ports:
    - { name: cluster, port: 25672 }
---
apiVersion: v1
kind: Service
metadata:
  name: warren
spec:
  selector: { app: warren }
  ports:
    - { name: amqp, port: 5672 }
    - { name: management, port: 15672 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: warren
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app: warren } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: warren
spec:
  serviceName: warren-nodes
  # As many as WARREN_CLUSTER__PEERS names. docs/cluster.md has the steps to change that.
  replicas: 3
  # The cluster begins when all nodes are there for the first time.
  podManagementPolicy: Parallel
  selector: { matchLabels: { app: warren } }
  template:
    metadata:
      labels: { app: warren }
      annotations: { prometheus.io/scrape: "true", prometheus.io/port: "15692" }
    spec:
      # For preStop (30 s for an answer, 600 s for the others, 30 s for another node to lead), then shutdown.timeout (10 s), and a moment.
      terminationGracePeriodSeconds: 690
      # Two nodes on one machine fail together.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: { topologyKey: kubernetes.io/hostname, labelSelector: { matchLabels: { app: warren } } }
      securityContext: { runAsUser: 999, runAsGroup: 999, fsGroup: 999 }
      containers:
        - name: warren
          image: warren
          env:
            - name: WARREN_NODE__NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: WARREN_CLUSTER__SECRET
              valueFrom: { secretKeyRef: { name: warren, key: secret } }
            - name: WARREN_CLUSTER__LISTEN
              # "[::]:25672" where pods have IPv6.
              value: 0.0.0.0:25672
            - name: WARREN_CLUSTER__PEERS
              value: warren-0=warren-0.warren-nodes:25672,warren-1=warren-1.warren-nodes:25672,warren-2=warren-2.warren-nodes:25672
          ports:
            - { name: amqp, containerPort: 5672 }
            - { name: management, containerPort: 15672 }
            - { name: metrics, containerPort: 15692 }
            - { name: cluster, containerPort: 25672 }
          # Nothing answers until the log has been read.
          startupProbe:
            httpGet: { path: /metrics, port: metrics }
            periodSeconds: 2
            failureThreshold: 1800
          # Fails until this node has caught up, so updates and evictions wait for that; and while it is drained, or no node leads.
          readinessProbe:
            httpGet: { path: "/api/health/checks/ready-to-serve-clients?caught_up=true", port: management }
            periodSeconds: 5
          # Of this process alone: a node that cannot reach the others is not better for a restart.
          livenessProbe:
            httpGet: { path: /metrics, port: metrics }
            periodSeconds: 10
            failureThreshold: 6
            # A process that hangs hands nothing over.
            terminationGracePeriodSeconds: 15
          # Waits until the others are a majority without this node, then sends its clients to them. If that fails,
          # Kubernetes tells of it (FailedPreStopHook) and stops the node all the same. A node that follows no leader
          # serves nobody, and waits for nothing: it is most likely stopped to be mended.
          lifecycle:
            preStop:
              exec:
                command:
                  - /bin/sh
                  - -c
                  - |
                    said=$(rabbitmq-diagnostics check_for_quorum_queues_without_an_elected_leader '^$' --across-all-vhosts --timeout 30 2>&1)
                    case $said in *'no node leads'*) exit 0 ;; esac
                    rabbitmq-upgrade await_online_quorum_plus_one --timeout 600 && rabbitmq-upgrade drain
          volumeMounts:
            - { name: data, mountPath: /var/lib/rabbitmq }
          resources:
            requests: { cpu: "1", memory: 1Gi }
            limits: { memory: 1Gi }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 10Gi } }
