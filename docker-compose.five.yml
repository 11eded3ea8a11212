# Five members instead of three. An existing cluster grows, and keeps its keys:
#
#   docker compose -f docker-compose.yml -f docker-compose.five.yml up -d --wait
#
# Only `up` needs the two files. With just the first, it shrinks the cluster to three members again:
#
#   docker compose up -d --wait
services:
  certs:
    environment:
      RETIRE: ""
  view:
    environment:
      ETCDCTL_ENDPOINTS: https://n1:2379,https://n2:2379,https://n3:2379,https://n4:2379,https://n5:2379
  n4:
    scale: 1
  n5:
    scale: 1
