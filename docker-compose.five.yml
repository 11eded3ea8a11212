# Five members instead of three, with separate data:
#
#   docker compose -f docker-compose.yml -f docker-compose.five.yml up -d --wait
#
# All commands but `up` and `run` are the same as with three: `docker compose kill n1`, `docker compose down`.
# `docker compose up -d --wait` returns to the three members and their data. This file does not grow a running
# cluster; use `etcdctl-py member add` for that.
x-five: &five
  ETCD_DATA_DIR: /var/lib/miniraft/five
  ETCD_INITIAL_CLUSTER: "n1=https://n1:2380,n2=https://n2:2380,n3=https://n3:2380,n4=https://n4:2380,n5=https://n5:2380"
  ETCD_INITIAL_CLUSTER_TOKEN: miniraft-five

services:
  view:
    environment:
      ETCDCTL_ENDPOINTS: https://n1:2379,https://n2:2379,https://n3:2379,https://n4:2379,https://n5:2379
  n1:
    environment: *five
  n2:
    environment: *five
  n3:
    environment: *five
  n4:
    scale: 1
    environment: *five
  n5:
    scale: 1
    environment: *five
