# Four members, to see that they are no safer than three. A cluster of three or five changes its size, and keeps its keys:
#
#   docker compose -f docker-compose.yml -f docker-compose.four.yml up -d --wait
#
# Only `up` needs the two files. With just the first, it shrinks the cluster to three members again:
#
#   docker compose up -d --wait
services:
  certs:
    environment:
      RETIRE: n5
  view:
    environment:
      ETCDCTL_ENDPOINTS: https://n1:2379,https://n2:2379,https://n3:2379,https://n4:2379
  n4:
    scale: 1
