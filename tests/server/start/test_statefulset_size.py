"""The flags of --self-heal, and reading a StatefulSet's size from an API server on loopback."""

import shutil
from contextlib import closing

import pytest

from miniraft.server.config.checks import ConfigError, Warnings, check
from miniraft.server.config.settings import ServerConfig
from miniraft.server.start.kubernetes import Kubernetes, KubernetesError
from miniraft.server.start.statefulset import Size, is_namespace_deleted, read_size
from tests.support.certificates import CertificateAuthority
from tests.support.statefulset import ApiServer


@pytest.fixture
def api(tmp_path, monkeypatch):
    monkeypatch.setattr("miniraft.server.start.kubernetes._TIMEOUT_SECONDS", 60)
    with closing(ApiServer(tmp_path)) as server:
        for name, value in server.variables.items():
            monkeypatch.setenv(name, value)
        yield server


@pytest.mark.real_time
def test_the_size_is_read_with_the_current_token(api):
    api.set_size(3, 5)
    assert read_size(Kubernetes(api.account), "db") == Size(3, 5)
    api.rotate_token()
    api.set_size(3, 3, deletionTimestamp="2026-01-01T00:00:00Z")
    assert read_size(Kubernetes(api.account), "db") == Size(0)
    api.status = 404
    assert read_size(Kubernetes(api.account), "db") == Size(0)


@pytest.mark.real_time
@pytest.mark.parametrize("metadata", [{}, {"deletionTimestamp": "2026-01-01T00:00:00Z"}])
def test_a_namespace_that_is_being_deleted(api, metadata):
    api.others["shop"] = {"metadata": metadata}
    assert is_namespace_deleted(Kubernetes(api.account)) == bool(metadata)


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("status", "body", "words"),
    [
        (403, b"", "with 403: the pod's service account needs a Role"),
        (503, b"", "with 503"),
        (200, b"<html>", "no StatefulSet"),
        (200, b'{"metadata": {}, "spec": {}}', "no StatefulSet"),
        (200, b'{"metadata": {}, "spec": {"replicas": 1000000}}', "0 to 32 replicas"),
        (200, b'{"metadata": {}, "spec": {"replicas": 3, "ordinals": {"start": 1}}}', "numbered from 0"),
    ],
)
def test_an_error_or_an_unusable_statefulset_is_reported(api, status, body, words):
    api.status, api.body = status, body
    with pytest.raises(KubernetesError, match=words):
        read_size(Kubernetes(api.account), "db")


@pytest.mark.real_time
def test_what_a_pod_lacks_is_named(api, tmp_path, monkeypatch):
    api.set_size(3)
    shutil.copy(CertificateAuthority(tmp_path / "other").cert_file, api.account / "ca.crt")
    with pytest.raises(KubernetesError, match="certificate verify failed"):
        read_size(Kubernetes(api.account), "db")
    (api.account / "token").unlink()
    with pytest.raises(KubernetesError, match="give the pod a service account"):
        read_size(Kubernetes(api.account), "db")
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST")
    with pytest.raises(KubernetesError, match="works only in a pod"):
        read_size(Kubernetes(api.account), "db")


@pytest.mark.parametrize(
    ("flags", "words"),
    [
        ({"statefulset": "db", "name": "n1"}, "is no pod of"),
        ({"statefulset": "db", "name": "db-0"}, "lacks the pod's name"),
        ({"statefulset": "db", "initial_cluster": "a=http://a:1"}, "says who the members are"),
        ({"self_heal": True, "discovery_srv": "example.test"}, "do not work with discovery"),
        ({"self_heal": True, "initial_cluster": "n1=nothing"}, "error setting up initial cluster"),
    ],
)
def test_flags_that_name_no_members_are_refused(tmp_path, flags, words):
    with pytest.raises(ConfigError, match=words):
        check(ServerConfig(data_dir=str(tmp_path), **flags), (), Warnings())
