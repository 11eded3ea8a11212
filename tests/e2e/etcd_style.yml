# The ways in which people configure etcd's image, with ours in its place. Used by test_compose.py.
x-image: &image
  image: miniraft
  pull_policy: never
  network_mode: none

services:
  defaults:
    <<: *image
  variables:
    <<: *image
    environment:
      ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2381
      ETCD_ADVERTISE_CLIENT_URLS: http://variables:2381
      ETCDCTL_ENDPOINTS: 127.0.0.1:2381
    volumes: ["bitnami:/bitnami/etcd"]
  flags:
    <<: *image
    command: etcd -data-dir /etcd-data -listen-client-urls http://0.0.0.0:2379 -advertise-client-urls http://flags:2379
    read_only: true
    volumes: ["data:/etcd-data"]
  another-user:
    <<: *image
    user: "1001"
    cap_drop: [ALL]
    read_only: true
    volumes: ["etcd:/var/lib/etcd"]
  no-quorum:
    <<: *image
    entrypoint: /usr/local/bin/etcd
    command: --name=a --initial-cluster=a=http://localhost:2380,b=http://localhost:2390
  volume-of-root:
    <<: *image
    command: etcd --data-dir=/elsewhere
    volumes: ["elsewhere:/elsewhere"]
  password:
    <<: *image
    environment:
      ETCD_ROOT_PASSWORD: secret

volumes:
  bitnami:
  data:
  elsewhere:
  etcd:
