"""Python 3.14 can raise KeyboardInterrupt when `with` has just taken a lock. No other thread hangs then."""

import contextlib
import itertools
import threading

import pytest

from miniraft.client import Client
from miniraft.client.transport import certificates
from miniraft.client.transport.certificates import TlsFiles
from tests.support.patience import PATIENCE_SECONDS

pytestmark = pytest.mark.real_time


ENDPOINT = "https://127.0.0.1:2379"


class InterruptedLock:
    """A lock whose `with` statement is interrupted as in Python 3.14, after `skipped` that are not."""

    def __init__(self, skipped):
        self._lock = threading.RLock()
        self.release = self._lock.release
        self.remaining = skipped

    def __enter__(self):
        self._lock.acquire()
        self.remaining -= 1
        if self.remaining == -1:
            raise KeyboardInterrupt

    def __exit__(self, *_):
        self.release()


def ends_in_another_thread(work):
    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    thread.join(PATIENCE_SECONDS)
    return not thread.is_alive()


def test_another_thread_can_close_a_connection_after_an_interruption_at_any_of_its_locks(etcd):
    for skipped in itertools.count():
        client = Client(etcd.endpoint, timeout=PATIENCE_SECONDS)
        client.get("a")
        (link,) = client._connection.transport.pool(client.endpoints[0]).idle
        lock = link.lock = InterruptedLock(skipped)
        with contextlib.suppress(KeyboardInterrupt):
            client.get("a")
            link.close()
        was_interrupted, lock.remaining = lock.remaining < 0, -1
        assert ends_in_another_thread(client.close), f"after {skipped} `with` statements"
        if not was_interrupted:
            break


def test_no_thread_waits_for_another_to_get_its_certificates(tmp_path, monkeypatch):
    def load(cacert, *_):
        content = cacert.read_text()
        if content == "renewed":
            monkeypatch.setattr(certificates, "_CHECK_INTERVAL_SECONDS", 3600)
            assert ends_in_another_thread(lambda: files.to(ENDPOINT))
        return content

    file = tmp_path / "ca.crt"
    file.write_text("old")
    files = TlsFiles((file, None, None), load)
    file.write_text("renewed")
    monkeypatch.setattr(certificates, "_CHECK_INTERVAL_SECONDS", 0)
    assert files.to(ENDPOINT) == "renewed"
