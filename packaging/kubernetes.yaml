# A cluster of three brokers: kubectl apply -f packaging/kubernetes.yaml
#
# Clients in the namespace connect to ottla:9092. There is no authentication.
apiVersion: v1
kind: Service
metadata:
  name: ottla
spec:
  clusterIP: None
  # Brokers must find each other before any of them is ready, and clients must reach a broker that
  # leads some partitions while it is catching up on others.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: ottla }
  ports:
    - { name: clients, port: 9092 }
    - { name: controller, port: 9093 }
    - { name: http, port: 8080 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ottla
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: ottla }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ottla
spec:
  serviceName: ottla
  replicas: 3
  # Start the pods in parallel: the first one cannot become ready without the others.
  podManagementPolicy: Parallel
  # A rolling update waits this long after a broker has caught up, before it stops the next one.
  minReadySeconds: 30
  selector:
    matchLabels: { app.kubernetes.io/name: ottla }
  template:
    metadata:
      labels: { app.kubernetes.io/name: ottla }
      annotations: { prometheus.io/scrape: "true", prometheus.io/port: "8080" }
    spec:
      # The preStop hook may use half of this time. Then the broker gets SIGTERM, transfers its
      # partition leadership and closes its logs.
      terminationGracePeriodSeconds: 120
      automountServiceAccountToken: false
      # The variables of a service called kafka-something would be read as configuration.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: ottla }
      containers:
        - name: ottla
          # Built from docker/Dockerfile and loaded into the nodes. If you use your own registry,
          # name the image there and remove the pull policy.
          image: ottla
          imagePullPolicy: Never
          command:
            - bash
            - -c
            - |
              export KAFKA_NODE_ID="${POD_NAME##*-}"
              # The first three pods are voters in the metadata quorum. Further pods only host
              # partitions.
              [ "$KAFKA_NODE_ID" -lt 3 ] || export KAFKA_PROCESS_ROLES=broker
              exec /etc/kafka/docker/run
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: KAFKA_PROCESS_ROLES, value: "broker,controller" }
            - { name: KAFKA_LISTENERS, value: "PLAINTEXT://:9092,CONTROLLER://:9093" }
            - name: KAFKA_ADVERTISED_LISTENERS
              value: PLAINTEXT://$(POD_NAME).ottla.$(POD_NAMESPACE).svc:9092
            - { name: KAFKA_CONTROLLER_LISTENER_NAMES, value: CONTROLLER }
            - name: KAFKA_CONTROLLER_QUORUM_VOTERS
              value: 0@ottla-0.ottla:9093,1@ottla-1.ottla:9093,2@ottla-2.ottla:9093
            - { name: KAFKA_OTTLA_HTTP_LISTENERS, value: "http://:8080" }
            # HTTP always accepts host names that end in .svc or .local. These are the short names.
            - name: KAFKA_OTTLA_HTTP_HOSTS
              value: ottla.$(POD_NAMESPACE),$(POD_NAME).ottla,$(POD_NAME).ottla.$(POD_NAMESPACE)
            - { name: KAFKA_LOG_DIRS, value: /var/lib/ottla/data }
            - { name: KAFKA_DEFAULT_REPLICATION_FACTOR, value: "3" }
            - { name: KAFKA_MIN_INSYNC_REPLICAS, value: "2" }
            - { name: KAFKA_OTTLA_BALANCE, value: continuous }
            - { name: KAFKA_OTTLA_DELETED_TOPICS_RETENTION_MS, value: "86400000" }
          ports:
            - { name: clients, containerPort: 9092 }
            - { name: controller, containerPort: 9093 }
            - { name: http, containerPort: 8080 }
          # Do not use /ready here: a long log recovery would be killed and restarted forever.
          livenessProbe:
            httpGet: { path: /live, port: http }
            timeoutSeconds: 5
            failureThreshold: 6
          # The disruption budget counts ready pods, so a pod is ready only once it has caught up.
          readinessProbe:
            httpGet: { path: "/ready?in_sync=true", port: http }
            periodSeconds: 5
            timeoutSeconds: 5
          lifecycle:
            preStop:
              exec:
                command:
                  - timeout
                  - "60"
                  - bash
                  - -c
                  - |
                    export OTTLA_BOOTSTRAP=localhost:9092
                    until ottla cluster can-stop "${POD_NAME##*-}" --timeout 5s; do
                      # Exit code 3 means that the broker has been decommissioned.
                      [ $? != 3 ] || break
                      # A healthy cluster refuses because a topic has too few replicas, which
                      # waiting cannot change.
                      ottla cluster health --ignore-copies --timeout 5s &> /dev/null && break
                      sleep 1
                    done
          resources:
            requests: { cpu: 500m, memory: 512Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/ottla }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 20Gi }
