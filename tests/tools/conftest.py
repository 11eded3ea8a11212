"""These commands are tested on the same servers as etcdctl-py."""

from tests.etcdctl_py.conftest import (  # noqa: F401
    ca,
    mutual_tls_server,
    program,
    server,
    servers,
    tls_server,
)
