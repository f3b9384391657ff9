# Three Ringbolt nodes, each a broker and a controller, for Kubernetes 1.28 or newer.
# Set the image (see the Dockerfile) and the storage. Clients in the namespace connect to ringbolt:9092.
# There is no TLS and no login: every pod that reaches the ports can read and write.
apiVersion: v1
kind: Service
metadata:
  name: ringbolt
spec:
  selector: {app: ringbolt}
  ports:
    - {name: kafka, port: 9092}
---
apiVersion: v1
kind: Service
metadata:
  name: ringbolt-nodes
spec:
  clusterIP: None
  # The nodes must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {app: ringbolt}
  ports:
    - {name: admin, port: 9644}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ringbolt
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: ringbolt}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ringbolt
spec:
  serviceName: ringbolt-nodes
  # Further pods are brokers without a vote.
  replicas: 3
  # The first node is not ready until the others run.
  podManagementPolicy: Parallel
  # In a rolling update, a restarted node gets this long to catch up before the next one stops.
  minReadySeconds: 30
  selector:
    matchLabels: {app: ringbolt}
  template:
    metadata:
      labels: {app: ringbolt}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 120
      securityContext:
        runAsNonRoot: true
        fsGroup: 9092
        fsGroupChangePolicy: OnRootMismatch
        # This one forbids io_uring. For that, copy seccomp.json to /var/lib/kubelet/seccomp/ringbolt.json on
        # each machine, and write {type: Localhost, localhostProfile: ringbolt.json}.
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app: ringbolt}
      containers:
        - name: ringbolt
          image: ringbolt:0.4.0
          env:
            - name: RINGBOLT_NODE_ID
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - {name: DOMAIN, value: ringbolt-nodes.$(NAMESPACE).svc}
            - {name: HOST, value: ringbolt-$(RINGBOLT_NODE_ID).$(DOMAIN)}
            - {name: RINGBOLT_CLUSTER_ID, value: $(NAMESPACE)}
            - name: RINGBOLT_CONTROLLER_QUORUM_VOTERS
              value: 0@ringbolt-0.$(DOMAIN):9093,1@ringbolt-1.$(DOMAIN):9093,2@ringbolt-2.$(DOMAIN):9093
            - name: RINGBOLT_LISTENERS
              value: PLAINTEXT://:9092,CONTROLLER://:9093,REPLICATION://:9094
            - name: RINGBOLT_ADVERTISED_LISTENERS
              value: PLAINTEXT://$(HOST):9092,REPLICATION://$(HOST):9094
            - {name: RINGBOLT_CONTROLLER_LISTENER_NAMES, value: CONTROLLER}
            - {name: RINGBOLT_INTER_BROKER_LISTENER_NAME, value: REPLICATION}
            - {name: RINGBOLT_DEFAULT_REPLICATION_FACTOR, value: "3"}
            - {name: RINGBOLT_MIN_INSYNC_REPLICAS, value: "2"}
            - {name: RINGBOLT_CONTROLLER_QUORUM_ELECTION_TIMEOUT_MS, value: "1000"}
            - {name: RINGBOLT_BROKER_SESSION_TIMEOUT_MS, value: "4000"}
            # Without this, a pod counts the cores of its whole machine.
            - {name: RINGBOLT_SHARDS, value: "1"}
          resources:
            requests: {cpu: "1", memory: 2Gi}
            # The broker sizes its cache and its limits by this.
            limits: {memory: 2Gi}
          ports:
            - {name: kafka, containerPort: 9092}
            - {name: admin, containerPort: 9644}
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 5
          livenessProbe:
            httpGet: {path: /healthz, port: admin}
            timeoutSeconds: 5
            failureThreshold: 12
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/ringbolt}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Gi}
