"""The socket on which a running program takes commands from other terminals."""

import asyncio
import os
import stat
from pathlib import Path

import pytest

from miniraft.local import control


@pytest.mark.real_time
def test_only_the_owner_may_connect_whatever_the_umask_and_the_directory_allow(tmp_path):
    async def answer(request, _report):
        return request

    def read_mode():
        address = (tmp_path / control.ADDRESS_FILE).read_text()
        return stat.S_IMODE(Path(address).stat().st_mode)

    async def socket_mode():
        async with control.serving(tmp_path, answer):
            assert control.is_served(tmp_path)
            return read_mode()

    umask = os.umask(0)
    try:
        assert asyncio.run(socket_mode()) == 0o600
    finally:
        os.umask(umask)
