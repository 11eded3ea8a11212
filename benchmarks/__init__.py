"""Speed, measured as a ratio against etcd in the same run on the same machine."""

import os

# Benchmarks talk only to their own members, but grpcio and urllib would send those requests to a proxy.
for _name in ("grpc_proxy", "http_proxy", "https_proxy", "HTTP_PROXY", "HTTPS_PROXY"):
    os.environ.pop(_name, None)
