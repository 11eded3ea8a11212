"""A check of the settings refuses no published deployment of etcd, unless a port or the data is at risk."""

import json
from pathlib import Path

import pytest
import yaml

from miniraft.server.config.checks import ConfigError
from miniraft.server.config.load import load
from tests.support.certificates import CertificateAuthority

DEPLOYMENTS = yaml.safe_load(Path(__file__).with_name("published_configurations.yaml").read_text())[
    "deployments"
]
# What Kubernetes sets in every pod, for each Service of its namespace
OF_A_SERVICE = {
    "service-host": "10.0.0.1",
    "service-port": 2379,
    "service-port-client": 2379,
    "port": "tcp://10.0.0.1:2379",
    "port-2379-tcp": "tcp://10.0.0.1:2379",
    "port-2379-tcp-addr": "10.0.0.1",
    "port-2379-tcp-port": 2379,
    "port-2379-tcp-proto": "tcp",
}


def as_text(value):
    if isinstance(value, list):
        return ",".join(value)
    return value if isinstance(value, str) else json.dumps(value)


def command_of(deployment):
    """Returns the arguments and the environment of a deployment."""
    arguments = [f"--{name}={as_text(value)}" for name, value in deployment.get("flags", {}).items()]
    variables = {f"etcd-{name}": value for name, value in deployment.get("variables", {}).items()}
    for service in deployment.get("services", ()):
        variables |= {f"{service}-{name}": value for name, value in OF_A_SERVICE.items()}
    if "file" in deployment and "etcd-config-file" not in variables:
        arguments.append("--config-file=etcd.yml")
    return arguments, {name.upper().replace("-", "_"): as_text(value) for name, value in variables.items()}


def write_log(directory):
    directory.mkdir(parents=True)
    (directory / "0.wal").touch()


@pytest.mark.parametrize("deployment", DEPLOYMENTS.values(), ids=DEPLOYMENTS)
def test_the_first_start_and_a_restart(deployment, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    CertificateAuthority(tmp_path).issue("member", ("10.0.0.1", "127.0.0.1", "localhost", "etcd"))
    if "file" in deployment:
        lines = (f"{key}: {json.dumps(value)}\n" for key, value in deployment["file"].items())
        Path("etcd.yml").write_text("".join(lines))
    command = command_of(deployment)
    if "refused" not in deployment:
        first = load(*command).config
        write_log(Path(first.wal_directory))
        assert load(*command).config == first
        return
    with pytest.raises(ConfigError, match=f"^{deployment['refused']}"):
        load(*command)
    if directory := deployment.get("starts_with_data_in"):
        write_log(Path(directory, "member", "wal"))
        assert load(*command).config.data_directory == directory
