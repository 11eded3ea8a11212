# The settings of published deployments of etcd, for test_published_configurations.py. Their hosts and paths are
# replaced, and each list of members is cut down to the member itself.
#
# Settings are named as flags. A deployment gives them as `flags`, as ETCD_* `variables`, or in a `file`, which
# --config-file names unless there is a variable `config-file`. `refused` names a setting that etcd ignores,
# although a port or the data depends on it. "Assembled" marks a combination of parts that were published separately.

parts:
  - &member {name: m1, data-dir: data}
  - &new {initial-cluster-state: new, initial-cluster-token: one}

  # Addresses
  - &clients {listen-client-urls: "http://10.0.0.1:2379", advertise-client-urls: "http://10.0.0.1:2379"}
  - &tls-clients {listen-client-urls: "https://10.0.0.1:2379", advertise-client-urls: "https://10.0.0.1:2379"}
  - &local-tls-clients {listen-client-urls: "https://127.0.0.1:2379", advertise-client-urls: "https://127.0.0.1:2379"}
  - &any-clients {listen-client-urls: "http://0.0.0.0:2379", advertise-client-urls: "http://0.0.0.0:2379"}
  - &peers
    listen-peer-urls: http://10.0.0.1:2380
    initial-advertise-peer-urls: http://10.0.0.1:2380
    initial-cluster: m1=http://10.0.0.1:2380
  - &tls-peers
    listen-peer-urls: https://10.0.0.1:2380
    initial-advertise-peer-urls: https://10.0.0.1:2380
    initial-cluster: m1=https://10.0.0.1:2380
  - &plain {<<: [*member, *clients, *peers]}
  - &plain-and-local {<<: *plain, listen-client-urls: "http://10.0.0.1:2379,http://127.0.0.1:2379"}
  - &plain-on-any {<<: *plain, listen-client-urls: "http://0.0.0.0:2379", listen-peer-urls: "http://0.0.0.0:2380"}
  - &advertising-any
    <<: [*any-clients, *plain-on-any]
    initial-advertise-peer-urls: http://0.0.0.0:2380
    initial-cluster: m1=http://0.0.0.0:2380
  - &loopback
    <<: *member
    listen-client-urls: http://127.0.0.1:2379
    advertise-client-urls: http://127.0.0.1:2379
    listen-peer-urls: http://127.0.0.1:2380
    initial-advertise-peer-urls: http://127.0.0.1:2380
    initial-cluster: m1=http://127.0.0.1:2380
  - &tls {<<: [*member, *tls-clients, *tls-peers]}
  - &tls-and-local {<<: *tls, listen-client-urls: "https://10.0.0.1:2379,https://127.0.0.1:2379"}
  - &tls-and-plain-local {<<: *tls, listen-client-urls: "https://10.0.0.1:2379,http://127.0.0.1:2379"}
  - &tls-on-any {<<: *tls, listen-client-urls: "https://0.0.0.0:2379", listen-peer-urls: "https://0.0.0.0:2380"}
  - &pod
    <<: *member
    listen-client-urls: https://0.0.0.0:2379
    advertise-client-urls: https://etcd:2379
    listen-peer-urls: http://0.0.0.0:2380
    initial-advertise-peer-urls: http://etcd:2380
    initial-cluster: m1=http://etcd:2380

  # Certificates
  - &pair {cert-file: member.pem, key-file: member-key.pem}
  - &trust {<<: *pair, trusted-ca-file: ca.pem}
  - &mutual {<<: *trust, client-cert-auth: true}
  - &peer-pair {peer-cert-file: member.pem, peer-key-file: member-key.pem}
  - &peer-trust {<<: *peer-pair, peer-trusted-ca-file: ca.pem}
  - &peer-mutual {<<: *peer-trust, peer-client-cert-auth: true}
  - &both {<<: [*mutual, *peer-mutual]}
  - &both-in-file {client-transport-security: *mutual, peer-transport-security: *mutual}
  - &not-auto {<<: *mutual, auto-tls: false}
  - &misnamed {<<: *trust, peer-client-cert-auth: true}  # the key in the sample file of etcd 3.3
  - &blank-tls {cert-file: null, key-file: null, trusted-ca-file: null, client-cert-auth: false, auto-tls: false}
  - &suites [TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384]

  # What people keep of etcd's sample file
  - &sample-base
    <<: *new
    wal-dir: null
    cors: null
    discovery: null
    discovery-proxy: null
    discovery-srv: null
    discovery-fallback: proxy
    proxy: "off"
    proxy-failure-wait: 5000
    proxy-refresh-interval: 30000
    proxy-dial-timeout: 1000
    proxy-write-timeout: 5000
    proxy-read-timeout: 0
    snapshot-count: 10000
    heartbeat-interval: 100
    election-timeout: 1000
    quota-backend-bytes: 0
    max-snapshots: 5
    max-wals: 5
    strict-reconfig-check: false
    force-new-cluster: false
  - &sample
    <<: *sample-base
    name: default
    data-dir: null
    listen-client-urls: http://localhost:2379
    advertise-client-urls: http://localhost:2379
    listen-peer-urls: http://localhost:2380
    initial-advertise-peer-urls: http://localhost:2380
    initial-cluster: null
    client-transport-security: *blank-tls
    peer-transport-security: *blank-tls
    enable-pprof: true
    self-signed-cert-validity: 1
    log-level: debug
    logger: zap
    log-outputs: [stderr]
    auto-compaction-mode: periodic
    auto-compaction-retention: "1"
    cipher-suites: *suites
    tls-min-version: TLS1.2
    tls-max-version: TLS1.3
  - &guide
    <<: [*tls-and-plain-local, *sample-base]
    wal-dir: data/wal
    enable-pprof: true
    enable-v2: true
    debug: false
    log-package-levels: null

  # Variables that a package, an image or Kubernetes sets
  - &unit {name: node1, data-dir: data/default}
  - &bitnami
    data-dir: data
    log-level: info
    listen-client-urls: http://0.0.0.0:2379
    advertise-client-urls: http://127.0.0.1:2379
    auto-tls: false
    client-cert-auth: false
    peer-auto-tls: false
    name: ""
    initial-cluster: ""
    initial-cluster-state: ""
    initial-cluster-token: ""
    listen-peer-urls: ""
    initial-advertise-peer-urls: ""
    root-password: ""
    cluster-domain: ""
    cert-file: ""
    key-file: ""
    trusted-ca-file: ""
    on-k8s: "no"
    disaster-recovery: "no"
    start-from-snapshot: "no"
    base-dir: bitnami
    volume-dir: bitnami
    bin-dir: bitnami
    conf-dir: bitnami
    tmp-dir: bitnami
    snapshots-dir: bitnami
    conf-file: bitnami
    daemon-user: etcd
    daemon-group: etcd
    snapshot-history-limit: 1
  - &services [etcd, etcd-client, etcd-peer, etcd-headless, etcd-metrics, etcd-0, etcd-cluster, etcd-discovery]

deployments:
  # Installers of Kubernetes
  kubespray:
    variables:
      <<: [*tls-and-local, *new, *both]
      metrics: basic
      proxy: "off"
      election-timeout: 5000
      heartbeat-interval: 250
      auto-compaction-retention: 8
  kubespray without etcd_secure_client:
    variables: {<<: [*tls-and-local, *new, *both], client-cert-auth: false, proxy: "off"}
  kubeadm:
    flags:
      <<: [*tls-and-local, *both]
      experimental-initial-corrupt-check: true
      experimental-watch-progress-notify-interval: 5s
  kubeadm 1.10:
    flags: {<<: [*local-tls-clients, *both], data-dir: data, snapshot-count: 10000}
    refused: --peer-client-cert-auth
  kubeasz:
    flags:
      <<: [*tls-and-plain-local, *new, *trust, *peer-trust]
      snapshot-count: 50000
      auto-compaction-retention: 1
      max-request-bytes: 10485760
      quota-backend-bytes: 8589934592
  Kubernetes the hard way:
    flags: {<<: [*loopback, *new]}
  Kubernetes the hard way, with TLS:
    flags: {<<: [*tls-and-local, *new, *both]}
  Kubernetes the hard way, without TLS on loopback:
    flags: {<<: [*tls-and-plain-local, *new, *both]}
  a course for the CKS:
    flags: {<<: [*local-tls-clients, *mutual], data-dir: data}
  Talos:
    flags:
      <<: [*tls-on-any, *both]
      auto-tls: false
      peer-auto-tls: false
      experimental-initial-corrupt-check: true
      experimental-watch-progress-notify-interval: 5s
      experimental-compact-hash-check-enabled: true
  Talos with an HTTP port:
    flags: {<<: [*tls-on-any, *both], auto-tls: false, peer-auto-tls: false, listen-client-http-urls: "https://0.0.0.0:2383"}
  k0s:
    flags:
      <<: [*member, *local-tls-clients, *both]
      listen-peer-urls: https://10.0.0.1:2380
      initial-advertise-peer-urls: https://10.0.0.1:2380
      tls-min-version: TLS1.2
      log-level: info
      enable-pprof: false
      cipher-suites: *suites
  k3s and RKE2:
    file:
      <<: [*tls-and-local, *both-in-file]
      initial-cluster-state: new
      listen-metrics-urls: http://127.0.0.1:2381
      snapshot-count: 10000
      heartbeat-interval: 500
      election-timeout: 5000
      logger: zap
      log-outputs: [stderr]
  MicroK8s:
    flags: {data-dir: data, listen-client-urls: "unix://etcd.socket:2379", advertise-client-urls: "unix://etcd.socket:2379"}
  Charmed Kubernetes:
    file:
      <<: [*tls, *sample-base]
      listen-client-urls: http://127.0.0.1:4001,https://10.0.0.1:2379
      enable-v2: true
      strict-reconfig-check: true
      debug: false
      cipher-suites: *suites
      client-transport-security: *not-auto
      peer-transport-security: *not-auto
  Gardener's etcd-druid:
    file:
      <<: [*pod, *new]
      client-transport-security: *not-auto
      metrics: basic
      snapshot-count: 10000
      enable-grpc-gateway: false
      quota-backend-bytes: 8589934592
      auto-compaction-mode: periodic
      auto-compaction-retention: 30m
      next-cluster-version-compatible: true
  Gardener's virtual garden:
    services: *services
    file:
      <<: *new
      name: main
      data-dir: data
      listen-client-urls: https://0.0.0.0:2379
      advertise-client-urls: https://0.0.0.0:2379
      client-transport-security: *not-auto
      snapshot-count: 75000
      quota-backend-bytes: 8589934592
      metrics: basic
  a StatefulSet of one:
    services: *services
    flags:
      <<: [*new, *mutual]
      name: etcd
      data-dir: data
      listen-client-urls: https://0.0.0.0:2379
      advertise-client-urls: https://etcd:2379
  Karmada:
    services: *services
    flags: {<<: [*pod, *mutual], initial-cluster-state: new, snapshot-count: 10000, cipher-suites: *suites}

  # PostgreSQL with Patroni
  Autobase:
    variables:
      <<: [*plain-and-local, *new]
      election-timeout: 5000
      heartbeat-interval: 1000
      initial-election-tick-advance: false
      enable-v2: true
  Pigsty:
    file:
      <<: [*tls-and-local, *new]
      client-transport-security: *trust
      peer-transport-security: *trust
      auto-compaction-mode: periodic
      auto-compaction-retention: 24h
  a guide to Patroni with TLS:
    variables: {<<: [*tls-on-any, *new, *both]}
  a manual with a misspelt token:
    variables: {<<: *plain-and-local, initial-cluster-state: new, initial-clsuter-token: one}
  a script for Patroni:
    file: {<<: [*plain-on-any, *new], enable-v2: true}

  # Packages and roles
  etcd's sample file:
    file: *sample
  the systemd unit of etcd and Debian:
    variables: *unit
  that unit and a file with a data-dir (assembled):
    variables: *unit
    file: {<<: [*plain-on-any, *new]}
  that unit and the sample file (assembled):
    variables: *unit
    file: *sample
    refused: ETCD_DATA_DIR
    starts_with_data_in: default.etcd
  that unit with URLs as variables:
    variables: {<<: [*unit, *any-clients]}
  that unit with variables and flags:
    variables: {<<: *unit, heartbeat-interval: 200, election-timeout: 2000}
    flags: {<<: [*clients, *peers, *new], initial-cluster: "node1=http://10.0.0.1:2380"}
  ETCD_CONFIG_FILE with empty directories:
    variables: {config-file: etcd.yml}
    file: {<<: [*plain-and-local, *new], data-dir: "", wal-dir: ""}
  variables beside an equal file (assembled):
    variables: {<<: [*tls-and-local, *new, *both], config-file: etcd.yml}
    file: {<<: [*tls-and-local, *new, *both-in-file]}
  variables beside the sample file (assembled):
    variables: {<<: [*tls-and-local, *new, *both], config-file: etcd.yml}
    file: *sample
    refused: ETCD_CLIENT_CERT_AUTH
  Puppet:
    variables:
      <<: [*plain, *new]
      wal-dir: ""
      snapshot-counter: 10000
      max-snapshots: 5
      max-wals: 5
      discovery-fallback: proxy
      strict-reconfig-check: false
      client-cert-auth: false
      peer-client-cert-auth: false
      debug: false
  NixOS:
    variables: {<<: [*loopback, *new], discovery: "", client-cert-auth: "", peer-client-cert-auth: ""}
  NixOS with TLS for clients:
    variables:
      <<: [*local-tls-clients, *loopback, *new, *trust, *peer-trust]
      discovery: ""
      client-cert-auth: 1
      peer-client-cert-auth: ""
  Kolla Ansible:
    variables:
      <<: [*plain, *new]
      cert-file: ""
      key-file: ""
      peer-cert-file: ""
      peer-key-file: ""
      logger: zap
      log-outputs: stderr,etcd.log
  Kolla Ansible with TLS:
    variables: {<<: [*tls, *new, *pair, *peer-pair], logger: zap}
  RHEL's file with certificates and auto-tls:
    variables: {<<: [*tls-clients, *mutual], data-dir: data, listen-client-urls: "https://0.0.0.0:2379", auto-tls: true}
  RHEL's file with self-signed peers:
    variables:
      <<: [*member, *clients, *tls-peers]
      listen-client-urls: http://[::]:2379
      listen-peer-urls: https://[::]:2380
      peer-auto-tls: true
      heartbeat-interval: 150
      election-timeout: 1500
      log-package-levels: etcdmain=Notice
  SUSE CaaS Platform of 2017:
    variables:
      <<: [*clients, *tls-on-any, *new, *pair, *peer-mutual]
      listen-client-urls: http://0.0.0.0:2379
      ca-file: ca.pem

  # Containers
  Bitnami:
    variables: *bitnami
  APISIX:
    variables: {<<: *bitnami, enable-v2: true, advertise-client-urls: "http://etcd:2379"}
  Bitnami with a file:
    variables: {<<: *bitnami, config-file: etcd.yml}
    file:
      name: m1
      data-dir: data2
      listen-client-urls: http://0.0.0.0:2379
      advertise-client-urls: http://etcd:2379
      listen-peer-urls: http://0.0.0.0:2380
  Bitnami with self-signed peers:
    services: *services
    variables:
      <<: [*pod, *new, *mutual, *bitnami]
      listen-peer-urls: https://0.0.0.0:2380
      initial-advertise-peer-urls: https://etcd:2380
      initial-cluster: m1=https://etcd:2380
      peer-auto-tls: true
  Milvus:
    flags: {<<: *any-clients, data-dir: data, advertise-client-urls: "http://127.0.0.1:2379"}
    variables: {auto-compaction-mode: revision, auto-compaction-retention: 1000, quota-backend-bytes: 4294967296}
  etcd's docker run:
    flags: {<<: [*advertising-any, *new]}
  Compose with a file:
    file: {<<: [*advertising-any, *new], logger: zap, log-level: info}
  Compose with secrets and self-signed peers:
    variables: {<<: [*tls-and-local, *mutual], peer-auto-tls: true}
  a script that spells out its flags:
    flags:
      <<: [*advertising-any, *new]
      auto-tls: false
      peer-auto-tls: false
      enable-pprof: false
      metrics: basic
      auth-token: simple
      auto-compaction-retention: 6
      enable-v2: true
      force-new-cluster: false

  # Guides and reports
  a guide with certificates and auto-tls:
    variables: {<<: [*tls-and-local, *new, *both], auto-tls: true, peer-auto-tls: true, proxy: "off"}
  a guide with the file of etcd 3.3:
    file:
      <<: *guide
      log-outputs: [default]
      client-transport-security: {<<: *mutual, auto-tls: true}
      peer-transport-security: {<<: *misnamed, auto-tls: true}
  a guide with ca-file:
    file:
      <<: *guide
      log-output: default
      client-transport-security: {<<: *mutual, auto-tls: true, ca-file: ca.pem}
      peer-transport-security: {<<: *misnamed, auto-tls: true, ca-file: ca.pem}
  a guide with a metrics port:
    file:
      <<: [*tls-and-local, *new]
      client-transport-security: *mutual
      peer-transport-security: *misnamed
      wal-dir: data/wal
      listen-metrics-urls: http://0.0.0.0:2381
      log-level: warn
      log-outputs: [etcd.log]
  a guide with a plain port for etcdctl:
    variables:
      <<: [*tls-on-any, *new, *both]
      listen-client-urls: https://0.0.0.0:2379,http://0.0.0.0:4001
      strict-reconfig-check: true
      enable-v2: true
  a report with a CA but without client-cert-auth:
    flags: {<<: [*tls-clients, *plain-on-any, *new, *trust], listen-client-urls: "https://0.0.0.0:2379", client-cert-auth: false}
  a report in which TLS ends at a balancer:
    variables: {<<: *plain-on-any, advertise-client-urls: "https://etcd:443", client-cert-auth: true, trusted-ca-file: ca.pem}
    refused: --client-cert-auth
  CoreOS's first step from http to https:
    variables: {<<: [*plain-on-any, *both]}
    refused: --client-cert-auth
