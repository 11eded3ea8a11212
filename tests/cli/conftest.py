"""These commands are tested on the same servers as etcdctl-py."""

from tests.etcdctl_py.conftest import (  # noqa: F401
    authority,
    mutual_tls_server,
    program,
    server,
    servers,
    tls_server,
)
