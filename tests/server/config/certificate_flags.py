"""What a member's start says about the certificates that its flags name."""

import pytest

from miniraft.server.config.checks import ConfigError
from miniraft.server.config.load import load


def flags(directory, **changes):
    values = {
        "listen-client-urls": "https://127.0.0.1:2379",
        "advertise-client-urls": "https://127.0.0.1:2379",
        "listen-peer-urls": "https://127.0.0.1:2380",
        "initial-advertise-peer-urls": "https://127.0.0.1:2380",
        "cert-file": directory / "n1-server.crt",
        "key-file": directory / "n1-server.key",
        "trusted-ca-file": directory / "ca.crt",
        "client-cert-auth": "true",
        "peer-cert-file": directory / "n1-peer.crt",
        "peer-key-file": directory / "n1-peer.key",
        "peer-trusted-ca-file": directory / "peer-ca.crt",
        "peer-client-cert-auth": "true",
    } | {name.replace("_", "-"): value for name, value in changes.items()}
    return [f"--{name}={value}" for name, value in values.items() if value is not None]


def refused(directory, **changes):
    with pytest.raises(ConfigError) as caught:
        load(flags(directory, **changes), {})
    assert caught.value.fix
    return caught.value


def warned(directory, **changes):
    return load(flags(directory, **changes), {}).warnings
