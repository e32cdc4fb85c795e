# The number of pods. A pod's ordinal is its node.id. Before you lower this, run
# `ottla cluster decommission ID --yes --wait` for each pod that goes, the highest first. The
# upgrade is refused otherwise.
replicas: 3

# The first pods are brokers and voters of the metadata quorum: 1, 3, 5 or 7 of them. The other pods
# are only brokers, so `replicas` never changes the voters. A single pod needs `controllers: 1`.
controllers: 3

# An upgrade that lowers `controllers` is refused unless this lists the nodes that lose their vote.
# Run `ottla cluster voter remove ID` for each of them first.
removedVoters: []

# A Job that runs before each upgrade and rollback. It refuses one that would stop or remove a pod
# that the cluster needs, or whose image does not start. `--reuse-values` keeps `enabled: false`.
upgradeCheck:
  enabled: true
  # The time for pulling the image and for the check, which waits up to 40 s for the cluster.
  timeoutSeconds: 120
  # It requests nothing, so that it also starts on full nodes. A LimitRange may need more.
  resources:
    requests: { cpu: "0", memory: "0" }
    limits: { cpu: 500m, memory: 256Mi }

# With OnDelete, an upgrade stops no pod, and a pod gets the change when you delete it. Use it to
# repair a pod that is down while the others keep serving, and then set RollingUpdate again.
updateStrategy: RollingUpdate

image:
  # Built from docker/Dockerfile and loaded into the nodes, or pushed to your own registry.
  repository: ottla
  tag: latest
  # If empty: Never for the repository `ottla`, because an image of that name in a public registry
  # is not ours, and Kubernetes' default for any other.
  pullPolicy: ""
  # Names of Secrets with the credentials for the registry.
  pullSecrets: []

# One volume for each pod. Kubernetes does not let an upgrade change these values.
storage:
  size: 20Gi
  # If empty, the default storage class.
  class: ""

resources:
  requests: { cpu: 500m, memory: 512Mi }

# Keys of server.properties. A change restarts the pods, one at a time. The chart sets
# default.replication.factor=3 and min.insync.replicas=2, or 1 and 1 if there is one controller; a
# key here overrides that. Quote numbers of more than 15 digits.
config:
  ottla.balance: continuous
  ottla.deleted.topics.retention.ms: 86400000

# More variables for the container, in Kubernetes' format. `config` is stored in a ConfigMap, so set
# a key that holds a password here, as a KAFKA_* variable with a secretKeyRef.
env: []

tls:
  # An existing Secret with tls.key, tls.crt and ca.crt. It turns on TLS for clients, between
  # brokers and between controllers, and HTTPS on port 8443. The certificate must be valid for
  # server and client use, and name *.RELEASE.NAMESPACE.svc and the host that clients connect to
  # first. Brokers reload the Secret when it changes.
  secretName: ""
  # An entry of that Secret with both the key and the certificates in PEM, to use instead of tls.key
  # and tls.crt.
  keyStore: ""
  # Whether clients need a certificate: none, requested or required. Nodes always need one.
  clientAuth: none

# A listener for clients outside Kubernetes, with a service RELEASE-ORDINAL-ext for each pod. In
# `host` and `annotations`, {id} stands for the pod's ordinal.
external:
  enabled: false
  # NodePort, or LoadBalancer with the port 9095.
  type: NodePort
  # The host that a pod advertises, such as kafka-{id}.example.com. Load balancers need it. If it is
  # empty, a pod advertises the IP address of its node. With TLS, the certificate must name it.
  host: ""
  # A pod's node port is this plus its ordinal.
  firstNodePort: 30092
  # SSL, SASL_SSL, SASL_PLAINTEXT or PLAINTEXT. The default is SSL with tls.secretName, and
  # PLAINTEXT without. SSL requires client certificates, and SASL needs sasl.enabled.mechanisms.
  protocol: ""
  # This permits PLAINTEXT, and makes SSL follow tls.clientAuth. Without an authorizer, everybody
  # who reaches the port can then read and delete all data.
  allowUnauthenticated: false
  annotations: {}
  # The services' externalTrafficPolicy. Local keeps the clients' addresses, but a node port then
  # works only on the pod's own node.
  trafficPolicy: ""
  # The networks that the load balancers admit, such as 192.0.2.0/24. The default is all.
  sourceRanges: []
  loadBalancerClass: ""

# The pods' account, to which a cloud can attach a role for S3. It needs no rights in Kubernetes.
serviceAccount:
  create: false
  # If this is empty, a created account has the release's name, and otherwise pods use `default`.
  name: ""
  annotations: {}

podLabels: {}
podAnnotations: {}
# The annotations of the headless service.
serviceAnnotations: {}

# More volumes and their mounts, in Kubernetes' format. The names data, config and tls are taken.
extraVolumes: []
extraVolumeMounts: []

rack:
  # Spreads the pods over zones, and sets broker.rack to the value of `label` on the pod. Kubernetes
  # copies the zone label from the node to the pod from version 1.35 on. A pod without the label
  # does not start.
  enabled: false
  label: topology.kubernetes.io/zone

metrics:
  # The prometheus.io annotations on the pods.
  annotations: true
  # Needs the Prometheus Operator.
  serviceMonitor:
    enabled: false
    interval: 30s
    labels: {}

# Lets Kubernetes evict only one pod at a time.
disruptionBudget: true

# Whether the pods must be on different nodes: required, preferred or none.
antiAffinity: preferred
nodeSelector: {}
tolerations: []

# A rolling update waits this long after a broker has caught up, before it stops the next one.
minReadySeconds: 30

# A pod that is told to stop waits for `ottla cluster can-stop` for at most half of this time.
terminationGracePeriodSeconds: 120

livenessProbe: { periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6 }
readinessProbe: { periodSeconds: 5, timeoutSeconds: 5, failureThreshold: 3 }
