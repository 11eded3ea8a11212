"""A member with MINIRAFT_ROOT_PASSWORD_FILE."""

import asyncio

import pytest

from miniraft.client import AsyncClient, UnauthenticatedError
from miniraft.server.server import StartError, start_server
from miniraft.server.start import root_password
from tests.support.servers import single_config
from tests.support.waiting import eventually

pytestmark = pytest.mark.real_time


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.setenv(root_password.PASSWORD_VARIABLE, str(tmp_path / "password"))
    monkeypatch.setattr(root_password, "_LOOK_SECONDS", 0.01)
    return tmp_path / "password"


def test_it_serves_only_behind_the_password_and_changes_only_what_differs(tmp_path, file):
    config = single_config(tmp_path / "member", bcrypt_cost=4)

    async def run(password, changed=None):
        """Returns the revision of the users."""
        server = await start_server(config)
        try:
            users = server.node.service.authorization.users
            assert users.enabled
            if changed:
                before = users.revision
                file.write_text(changed)
                await eventually(lambda: users.revision != before, "the new password")
            async with AsyncClient(server.client_urls) as anybody:
                with pytest.raises(UnauthenticatedError):
                    await anybody.put("key", "value")
            async with AsyncClient(server.client_urls, user="root", password=changed or password) as root:
                await root.put("key", "value")
            return users.revision
        finally:
            await server.stop()

    file.write_text("two wörds\r\n")
    first = asyncio.run(run("two wörds"))
    assert asyncio.run(run("two wörds")) == first
    file.write_text("")  # no reason for an outage
    assert asyncio.run(run("two wörds", changed="second")) == first + 1
    file.write_text("third")
    assert asyncio.run(run("third")) == first + 2


@pytest.mark.parametrize(
    ("content", "problem"),
    [(None, "cannot be read"), (b"\n", "is empty"), (73 * b"a", "is too long"), (b"\xff", "is not UTF-8")],
)
def test_without_a_password_it_does_not_serve_an_open_store(tmp_path, file, content, problem):
    if content is not None:
        file.write_bytes(content)
    with pytest.raises(StartError, match=f"{problem}.*: put a password of 1 to 72 bytes"):
        asyncio.run(start_server(single_config(tmp_path / "member")))
