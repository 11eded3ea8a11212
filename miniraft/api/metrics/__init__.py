"""The metrics of a member for Prometheus, under etcd's names.

Events are counted in plain numbers where they happen. Names, labels and text are created only when the
metrics are scraped, so that serving a request takes only a few additions.

Only these metrics of etcd 3.7 are missing:

- `go_*`, `promhttp_*` and `etcd_server_go_version`, because miniraft is not written in Go. It has
  `etcd_server_python_version` instead.
- `etcd_grpc_proxy_*` and `etcd_debugging_store_*`, because there is no gRPC proxy and no v2 store.
- `etcd_debugging_disk_backend_commit_*`, `etcd_debugging_mvcc_index_compaction_pause_*`,
  `etcd_debugging_snap_save_marshalling_*` and `etcd_debugging_server_watch_send_loop_*`, because they time
  steps that miniraft does not have.

Labels are sorted by name, with `le` last, as in etcd. Open files, memory in use and the host's traffic come
from `/proc`. Where it lacks one of them, as on macOS or in a sandbox, that metric is left out.

In `etcd_server_request_duration_seconds`, `success` is false for every error that the client gets; etcd
counts a write that fails when it is applied as a success.
"""
