"""Usage: miniraft-health [ready | member | view]

ready   the member has a leader (the default)
member  the member answers, and has had a leader since the container started; waits up to 10 s for that
view    the web UI answers, and the cluster has had the requested size since the container started
"""

# Docker runs this file every few seconds, with `python -IS`. It imports only built-in modules: even `os` and
# `socket` would use more CPU time than an idle member.
import _socket
import posix
import sys
import time

_VIEW_ADDRESS = ("127.0.0.1", 2378)
_WAIT_SECONDS = 10.0  # well below the timeout of the health check
_PAUSE_SECONDS = 0.1


def _ask_member(socket_path: bytes, page: bytes) -> bool:
    member = _socket.socket(_socket.AF_UNIX)
    try:
        member.connect(socket_path)
        member.sendall(b"GET %b HTTP/1.0\r\n\r\n" % page)
        return b" 200 OK" in member.recv(4096)
    finally:
        member.close()


def _becomes_ready(socket_path: bytes) -> bool:
    """Asks a starting member again and again, so that `up --wait` need not wait for Docker's next check.

    A shorter interval between the checks would cost CPU time for as long as the cluster runs, and
    `start_interval` needs Docker 25.
    """
    deadline = time.monotonic() + _WAIT_SECONDS
    while time.monotonic() < deadline:
        try:
            if _ask_member(socket_path, b"/readyz"):
                return True
        except OSError:
            pass  # it does not listen yet; if that lasts, the last attempt reports it
        time.sleep(_PAUSE_SECONDS)  # noqa: TID251 (this file cannot import miniraft)
    return _ask_member(socket_path, b"/readyz")


def _has_requested_size() -> bool:
    import subprocess

    command = [sys.executable, "-Pm", "miniraft.compose", "check-size"]
    return subprocess.run(command, check=False).returncode == 0


def _is_healthy(check: str) -> bool:
    socket_path = posix.environ[b"MINIRAFT_HEALTH_SOCKET"]
    if check == "ready":
        return _ask_member(socket_path, b"/readyz")
    marker = socket_path + b".started"  # in /dev/shm, which each start of the container empties
    has_started = posix.access(marker, posix.F_OK)
    if check == "member":
        is_healthy = _ask_member(socket_path, b"/livez") if has_started else _becomes_ready(socket_path)
    else:
        _socket.socket().connect(_VIEW_ADDRESS)
        is_healthy = has_started or _has_requested_size()
    if is_healthy:
        posix.close(posix.open(marker, posix.O_CREAT, 0o644))
    return is_healthy


def main() -> None:
    """Exits with 0 if the container is healthy, and with 1 if not."""
    check = " ".join(sys.argv[1:]) or "ready"
    if check not in ("ready", "member", "view"):
        sys.exit(__doc__)
    try:
        sys.exit(0 if _is_healthy(check) else "not ready")
    except OSError as error:
        sys.exit(f"no answer: {error.strerror}")


if __name__ == "__main__":
    main()
