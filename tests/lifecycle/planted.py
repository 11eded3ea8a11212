"""miniraft with a planted bug: `python -m tests.lifecycle.planted BUG FLAGS`."""

import asyncio
import os
import runpy
import signal
import sys
from pathlib import Path


def _serve_before_catching_up():
    """What a member has applied is compared with its own commit index, however old that is.

    Nor does it wait for the comparison of its data, during which it would catch up all the same.
    """
    from miniraft.member.member import Member
    from miniraft.server.start.comparisons import Comparisons

    assert callable(Comparisons.wait_before_serving)
    Comparisons.wait_before_serving = lambda _: asyncio.sleep(0, result=True)
    assert isinstance(Member.is_caught_up, property)
    Member.is_caught_up = property(
        lambda member: member.raft.applied >= min(member.raft.committed, member.raft.durable)
    )


def _watch_by_old_rules():
    """A watch that a partitioned member has admitted is never checked again."""
    from miniraft.api.current_rules import LastingAccess

    assert callable(LastingAccess.check)
    LastingAccess.check = lambda *_: None


def _use_a_failed_migration():
    """A whole conversion is put in place, although etcd may have run since."""
    root = Path(next(word for word in sys.argv if word.startswith("--data-dir=")).partition("=")[2])
    if (root / "restored.tmp" / "member").exists() and (root / "member").exists():
        (root / "member").rename(root / "member.etcd")


def _kill_before_setting_etcds_data_aside():
    def hook(event, arguments):
        if event == "os.rename" and Path(arguments[1]).name == "member.etcd":
            os.kill(os.getpid(), signal.SIGKILL)

    sys.addaudithook(hook)


BUGS = {
    "serve-before-catching-up": _serve_before_catching_up,
    "watch-by-old-rules": _watch_by_old_rules,
    "use-a-failed-migration": _use_a_failed_migration,
}
_FAULTS = BUGS | {"kill-before-setting-etcds-data-aside": _kill_before_setting_etcds_data_aside}

if __name__ == "__main__":
    _FAULTS[sys.argv.pop(1)]()
    runpy.run_module("miniraft", run_name="__main__")
