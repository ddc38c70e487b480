# values.schema.json rejects unknown values. Options of Hearth have its units ("30s", "10GiB"), and volumes those of Kubernetes ("10Gi").

nameOverride: ""
fullnameOverride: ""

image:                        # the image of `make dist`. The README says how it reaches the nodes
  repository: hearth
  tag: ""                     # default: the chart's appVersion
  pullPolicy: IfNotPresent    # the `image` of a role overrides these three
imagePullSecrets: []          # [{name: ...}]
commonLabels: {}              # for all objects and pods

# For all pods but the workers, which run as root. null removes a field.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
# For all containers but the workers, which are privileged. Their init containers get all but the user and the group.
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
  seccompProfile: {type: RuntimeDefault}

# The URL that clients use, such as https://hearth.example.com. The URLs of APIs, functions and queues are below it.
# Default: http://127.0.0.1:9100, the address of `kubectl port-forward`. With a NodePort or a LoadBalancer: the address that the client used.
domain: ""
trustedProxies: []            # addresses or ranges, such as those of the ingress controller, whose X-Forwarded-* headers count
plainHttp: true               # false: the gateways serve clients and the console only with TLS

# The certificate for clients, on the gateways and on the Ingress. Default: the cluster's own CA signs certificates (hearth ca export).
clientTls:
  secretName: ""              # an existing Secret with tls.crt and tls.key
  issuerRef: {}               # or an issuer of cert-manager, e.g. {kind: ClusterIssuer, name: company}

# Never change these three on a running cluster.
clusterId: ""                 # default: <namespace>-<release>-hearth (release hearth: <namespace>-hearth); on one host no two clusters may share it
region: us-east-1             # what ARNs carry
accountId: "000000000000"     # account of the root credentials

# The weakest sandbox in which any function runs: native, or gvisor, which has its own kernel.
sandbox: ""                   # empty keeps the cluster's minimum, which is native in a new cluster
clusterDomain: cluster.local  # DNS domain of the Kubernetes cluster
listenHost: 0.0.0.0           # "[::]" on an IPv6 cluster
workerLease: 30s              # without a controller for so long, a worker stops serving reserved concurrency. More than 2s

# Root credentials of the account. Default: a Job creates them once. `helm uninstall` leaves them.
credentials:
  # Keys access-key-id, secret-access-key and master-key (32 or more random characters). The README says how to change them.
  existingSecret: ""

# TLS between nodes. Default: a Job creates the CA once. `helm uninstall` leaves it.
tls:
  enabled: true               # false: only where functions do not reach Hearth's pods (worker.options.network)
  caSecretName: ""            # Secret with the keys ca.pem and ca.key (hearth ca init)

telemetry:
  logFilter: info             # tracing's filter syntax
  otlpEndpoint: ""            # http://collector:4317 exports traces

serviceAccount:
  create: true
  name: ""                    # default: the release's name; of an existing one with create: false
  annotations: {}

controller:
  image: {}                   # e.g. {tag: 0.2.0}
  replicas: 3                 # 1, 3 or 5; fixed once installed
  # Node ids of pods 0, 1, ...; default 1, 2, ...: a pod that has lost its volume needs a new one (README). Once set, it stays for ever.
  ids: []
  options: {}                 # any other key of `hearth controller --sample`, e.g. {raft: {snapshot_every: 10000}}
  s3SecretName: ""            # Secret whose key secret-access-key is for options.blobs.s3
  backupSecretName: ""        # the same for options.backup.s3, the bucket of scheduled backups
  volume:
    size: 20Gi                # log, snapshots, code and daily backups (docs/operate/backup.md)
    storageClassName: ""      # default: the cluster's
  antiAffinity: soft          # hard: never two controllers on one node
  resources:
    requests: {cpu: 200m, memory: 256Mi}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
  affinity: {}                # a podAntiAffinity here replaces that of antiAffinity
  topologySpreadConstraints: []   # without labelSelector, they count the pods of this role
  extraEnv: []                # these four are for the role's own container, in Kubernetes' format
  extraEnvFrom: []
  extraVolumes: []
  extraVolumeMounts: []
  podSecurityContext: {}      # these two override single fields of those above
  securityContext: {}

worker:
  image: {}
  replicas: 2                 # with autoscaling, the least number
  autoscaling:
    enabled: true             # without a metrics server, workers are only added up to `replicas`, and removed down to maxReplicas
    maxReplicas: 10           # up to 100
    metrics:                  # of the HorizontalPodAutoscaler. The use of a pod includes its sandboxes
      - {type: Resource, resource: {name: cpu, target: {type: AverageValue, averageValue: "1"}}}
      - {type: Resource, resource: {name: memory, target: {type: Utilization, averageUtilization: 40}}}  # a full worker uses about half of its request
    behavior:                 # a removed worker takes its warm sandboxes with it
      scaleDown:
        stabilizationWindowSeconds: 600
        policies: [{type: Pods, value: 1, periodSeconds: 120}]
    keda:                     # scales on hearth_worker_saturation instead of `metrics`; needs podMonitor, or a scrape job like it
      enabled: false
      prometheusUrl: ""       # e.g. http://prometheus-operated.monitoring.svc:9090
      targetSaturation: 0.7
      authModes: ""           # of KEDA's Prometheus scaler, e.g. bearer
      authenticationRef: {}   # e.g. {name: prometheus}
  maxUnavailable: 25%         # of the disruption budget; rounded up
  # Memory for sandboxes of one worker, and so the size of the largest function. The chart adds it to the pod's request.
  memoryMib: 2048
  drainSeconds: 930           # time that running invocations have when a worker is stopped. An idle worker stops at once
  options: {}                 # any other key of `hearth worker --sample`
  labels: {}                  # labels that placement may ask for. A change also restarts the controllers (docs/services/capacity-providers.md)
  antiAffinity: soft
  lookupApiServers: true      # Helm reads the addresses of Kubernetes' API servers, and functions may not reach them
  hostDevices: true           # mounts the node's /dev, with the loop devices for /tmp of sandboxes. Else the worker creates their files
  fileSystems: {}             # volumes at /srv/NAME for options.access_points, e.g. {shared: {nfs: {server: nas, path: /export}}}
  volume:                     # unpacked code, added runtimes, logs, images of /tmp. Local disks are best
    size: 50Gi
    storageClassName: ""
  resources:                  # requests.memory, when not set: memoryMib and 512 Mi for the worker itself
    requests: {cpu: 250m}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
  affinity: {}
  topologySpreadConstraints: []
  extraEnv: []
  extraEnvFrom: []
  extraVolumes: []
  extraVolumeMounts: []
  podSecurityContext: {}
  securityContext: {}

gateway:
  image: {}
  replicas: 2
  shutdownSeconds: 960        # time that requests and events in flight have when a gateway is stopped
  options: {}                 # any other key of `hearth gateway --sample`
  antiAffinity: soft
  service:
    type: ClusterIP           # or NodePort, LoadBalancer
    port: 9100
    annotations: {}
    labels: {}
    nodePort: 0               # 0 and "" leave a field of the Service at Kubernetes' default
    consoleNodePort: 0
    clusterIP: ""
    externalTrafficPolicy: "" # Local keeps the clients' addresses, for aws:SourceIp
    ipFamilyPolicy: ""
    sessionAffinity: ""
    loadBalancerClass: ""
    loadBalancerIP: ""
    loadBalancerSourceRanges: []
  ingress:                    # for `domain` and its wildcard names
    enabled: false
    className: ""
    annotations: {}
    extraHosts: []            # custom domains of APIs
  console:                    # single sign-on is in options.console.oidc
    enabled: true
    port: 9190                # in the pods and in the Service
    host: ""                  # with an Ingress; default: console.DOMAIN
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
  affinity: {}
  topologySpreadConstraints: []
  extraEnv: []
  extraEnvFrom: []
  extraVolumes: []
  extraVolumeMounts: []
  podSecurityContext: {}
  securityContext: {}

# S3, DynamoDB and Kinesis. These nodes keep all data in `postgres`.
storage:
  enabled: true
  image: {}
  replicas: 3                 # all of them serve
  options: {}                 # any other key of `hearth storage --sample`
  objects:                    # an S3 server for the contents of objects, which are otherwise in PostgreSQL
    url: ""                   # e.g. https://seaweedfs.storage.svc:8333
    bucket: ""
    region: ""                # of the signatures; default: `region`
    existingSecret: ""        # Secret with the keys access-key-id and secret-access-key
    caSecretName: ""          # Secret whose key ca.crt has the server's private CA
  antiAffinity: soft
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
  affinity: {}
  topologySpreadConstraints: []
  extraEnv: []
  extraEnvFrom: []
  extraVolumes: []
  extraVolumeMounts: []
  podSecurityContext: {}
  securityContext: {}

# The database of the storage role. Choose it at installation: existing data is not moved.
postgres:
  existingSecret: ""          # Secret with the URL of your own database: postgresql://USER:PASSWORD@HOST1,HOST2/DATABASE
  urlKey: uri                 # the key of the URL in that Secret
  url: ""                     # or the URL itself. Everyone who can read the values then has the password
  caSecretName: ""            # Secret whose key ca.crt has that database's private CA; default: the public CAs
  # Without a URL, the chart runs PostgreSQL with Patroni:
  image: {}
  replicas: 3                 # or 1, which has no second copy. It can be raised, but not lowered
  parameters: {}              # of postgresql.conf, as strings, e.g. {shared_buffers: 1GB}
  volume:
    size: 50Gi                # of each replica. A third of it is for data (storage.options.postgres.capacity_mb)
    storageClassName: ""
  antiAffinity: soft          # hard: never two replicas on one node
  resources:
    requests: {cpu: 100m, memory: 384Mi}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
  affinity: {}
  topologySpreadConstraints: []
  extraEnv: []
  extraEnvFrom: []
  extraVolumes: []
  extraVolumeMounts: []
  podSecurityContext: {}
  securityContext: {}

# Servers that take the place of the storage role, for each service that has a url.
externalStorage:
  s3:
    url: ""                   # e.g. https://seaweedfs.storage.svc:8333
    region: ""                # of the signatures; default: `region`
    existingSecret: ""        # Secret with the keys access-key-id and secret-access-key; default: requests are not signed
    caSecretName: ""          # Secret whose key ca.crt has the server's private CA
  dynamodb: {url: "", region: "", existingSecret: "", caSecretName: ""}
  kinesis: {url: "", region: "", existingSecret: "", caSecretName: ""}

# A second line of defence beside TLS; it needs a network plugin that enforces it.
networkPolicy:
  enabled: true
  gatewayFrom: []             # NetworkPolicyPeers that may call gateways; []: everyone
  metricsFrom: []             # NetworkPolicyPeers that may read the admin ports; []: nobody, so podMonitor needs Prometheus' namespace here

podDisruptionBudget:
  enabled: true

test:
  runtime: python3.13         # of the function that `helm test` creates: a version of python, nodejs or ruby

podMonitor:                   # needs the Prometheus operator, and networkPolicy.metricsFrom
  enabled: false
  interval: 15s
  labels: {}
