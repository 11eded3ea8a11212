"""Usage: miniraft-health [ready | member | view]

ready   the member has a leader (the default)
member  the member answers, and has had a leader since the container started
view    the web UI answers, and the cluster has had the requested size since the container started
"""

# Docker runs this file every few seconds, with `python -IS`. It imports only built-in modules: even `os` and
# `socket` would use more CPU time than an idle member.
import _socket
import posix
import sys

_VIEW_ADDRESS = ("127.0.0.1", 2378)


def _ask_member(socket_path: bytes, page: bytes) -> bool:
    member = _socket.socket(_socket.AF_UNIX)
    member.connect(socket_path)
    member.sendall(b"GET %b HTTP/1.0\r\n\r\n" % page)
    return b" 200 OK" in member.recv(4096)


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
        is_healthy = _ask_member(socket_path, b"/livez" if has_started else b"/readyz")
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
