"""Keeps the shared member running for one process of the program, and forwards its log to `logging`.

Every such process (a user) supervises, so none depends on the one that started it. They share the locks in
`directory.py` alone.

A user *enters* when it starts `EmbeddedEtcd`. New settings are on *trial* until the member has started with
them. If it fails, or the process that tries them dies, the last good ones come back.

A mistake in a deployment does not take the running workers down:

- If a new process has a wrong name or secret, an address that is not local, an unknown host name, a port that
  is in use, or lacks a package, it gets `EmbedError`. The member is not touched.
- If the member fails with the new settings, or the new process dies while it starts, the running workers
  restart the member with the last settings that worked. The member is then down for some seconds.
- If it has a wrong address for another instance, the cluster goes on, because a member moves only to an
  address at which it answers.

If the new process has a newer release, the running workers leave restarts of the member to it. If an old
worker starts after that, the member runs the old release again, until the last such worker has ended.

The old release may be unable to open the data once the new one has upgraded it.

If the instance's own host name in `members` changes, the new process checks only that the name resolves. With
`listen`, it does not check its own address at all. So a typo that names another machine raises no error, and
the other instances then refuse this member's certificate.
"""

from __future__ import annotations

import contextlib
import logging
import os
import re
import threading
import time
from typing import TYPE_CHECKING

from miniraft.common.background import restarting_thread
from miniraft.common.system import pause_thread
from miniraft.common.version import RELEASE
from miniraft.embed.directory import IS_STARTING, EmbedError, Phase, Status
from miniraft.embed.entry import check_address, check_code, check_same_member
from miniraft.embed.interpreter import check_host, member_command
from miniraft.embed.locks import FileLock, is_free
from miniraft.local.detached import start_detached
from miniraft.local.logs import Tail, level_and_text
from miniraft.local.process import STOP_TIMEOUT_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.embed.directory import EmbedSettings, MemberDirectory

START_TIMEOUT_SECONDS = 60.0
_MAX_START_ATTEMPTS = 3  # of a member that ends without saying why
_WAITING_POLL_SECONDS, _POLL_SECONDS = 0.01, 0.1
_RESTART_DELAY_SECONDS: dict[str, float] = {Phase.STARTING: 1.0, Phase.FAILED: 5.0}  # after its last status
_DISK_CHECK_SECONDS = 2.0
_LOST_DIRECTORY_SECONDS = 1.0  # for whoever deletes it to finish
_LEVELS = {"debug": logging.DEBUG, "info": logging.INFO, "warn": logging.WARNING}

_log = logging.getLogger("miniraft.embed")
_log.addHandler(logging.NullHandler())  # otherwise warnings would go to stderr


class Supervisor:
    """Starts and restarts the member on behalf of one process. A fork needs its own."""

    def __init__(self, directory: MemberDirectory, settings: EmbedSettings) -> None:
        self.problem = ""  # what keeps this process from supervising
        self._directory = directory
        self._settings = settings  # the last good ones that were seen, in case the directory is lost
        self._process_id = os.getpid()
        self._use = FileLock(directory.users_lock)
        self._release = FileLock(directory.release_lock(RELEASE))
        self._entry = FileLock(directory.entry_lock)
        self._member = FileLock(directory.member_lock)
        self._logging = FileLock(directory.log_lock)
        self._tried_to_replace = ""  # the member with this id of its settings
        self._tail: Tail | None = None
        self._leaving = threading.Event()
        self._thread = restarting_thread("etcd supervisor", self._run, self._leaving.wait)

    def for_fork(self) -> Supervisor:
        """Returns a new supervisor for a forked child, which can call `supervise` without `enter`."""
        return Supervisor(self._directory, self._settings)

    def enter(self) -> None:
        """Makes sure that the member runs with this process's settings, and waits until it has started.

        Raises EmbedError, OSError; the caller must then still call `leave`.
        """
        directory, desired = self._directory, self._settings
        check_host()
        try:
            self._wait_until(self._take_entry)
            directory.undo_trial()
            recorded = directory.read_settings()
            if recorded is not None:
                check_same_member(directory, recorded, desired)
            if recorded is not None and _is_like(recorded, desired) and not is_free(directory.member_lock):
                self._wait_until_started()
            else:
                self._try(desired, recorded)
        finally:
            self._entry.release()

    def supervise(self) -> None:
        """Starts the thread that keeps the member running, until `leave`."""
        self._thread.start()

    def leave(self) -> None:
        """Stops using the member. If this process was its last user, waits until it has ended."""
        self._leaving.set()
        if self._thread.is_alive():
            self._thread.join()
        self._member.release()
        self._release.release()
        self._use.release()
        deadline = time.monotonic() + STOP_TIMEOUT_SECONDS + 1
        with contextlib.suppress(OSError):  # the directory is gone, so the member ends too
            while self._is_member_ending() and time.monotonic() < deadline:
                pause_thread(_WAITING_POLL_SECONDS)
            self._pass_log_on()
        self._logging.release()

    def _take_entry(self) -> bool:
        self._directory.make()
        return self._entry.take()

    def _try(self, desired: EmbedSettings, last_good: EmbedSettings | None) -> None:
        """Restarts the member with `desired` and this release, and goes back to `last_good` if that fails.

        Needs entry.lock.
        """
        directory = self._directory
        if last_good is not None and not is_free(directory.member_lock):
            check_address(last_good, desired)
            check_code(START_TIMEOUT_SECONDS)
        self._release.take(shared=True)
        desired = desired.marked(os.urandom(8).hex(), desired.listen)
        self._settings = desired._replace(last_good=last_good._asdict() if last_good else {})
        try:
            with contextlib.suppress(FileNotFoundError):  # the directory is gone: `_join` makes it again
                directory.write_settings(self._settings)
            self._wait_until_started()
            if self._settings.id == desired.id:  # or the directory was deleted, and another has entered
                self._settings = desired
                with contextlib.suppress(FileNotFoundError):
                    directory.write_settings(desired)
        except BaseException:
            self._settings = last_good or desired
            with contextlib.suppress(OSError):  # then the next holder of entry.lock does it
                directory.undo_trial()
            raise
        finally:
            self._member.release()

    def _wait_until_started(self) -> None:
        """Starts the member unless it runs, and waits until it has started with the stored settings."""
        attempts = 0
        check_disk_at = time.monotonic() + _DISK_CHECK_SECONDS

        def has_started() -> bool:
            nonlocal attempts, check_disk_at
            if not (settings := self._join()):
                return False
            if not self._member.take():
                status = self._directory.read_status()
                if status.phase == Phase.STARTED and status.settings_id == settings.id:
                    return True
                if time.monotonic() >= check_disk_at:  # on a full disk, the member cannot report anything
                    check_disk_at += _DISK_CHECK_SECONDS
                    self._directory.check_writable()
                return False
            self._check_attempts(attempts)
            self._start_member()
            attempts += 1
            return False

        self._wait_until(has_started)

    def _wait_until(self, condition: Callable[[], bool]) -> None:
        directory, deadline = self._directory, time.monotonic() + START_TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            try:
                if condition():
                    return
            except FileNotFoundError:
                if directory.private.exists():  # otherwise it was deleted just now, and is made again
                    raise
            pause_thread(_WAITING_POLL_SECONDS)
        raise EmbedError(
            f"the member in {directory.root} has not started within {START_TIMEOUT_SECONDS:g} s: see "
            f"{directory.log_file}, and whether it or a process that enters is paused"
        )

    def _join(self) -> EmbedSettings | None:
        """Registers this process as a user, and recreates the directory if it was deleted.

        Returns the stored settings, so that a worker of an earlier deployment does not bring its own back; or
        None while the member is ending.
        """
        directory = self._directory
        if not self._use.is_held:
            directory.make()
        directory.link_socket()  # /tmp may have been cleaned
        self._pass_log_on()
        if (found := directory.read_settings()) is None:
            found = self._settings
            if found.last_good is not None:
                self._entry.take()  # the trial of this process goes on
            directory.write_settings(found)
        elif found.last_good is None:
            self._settings = found
        self._release.take(shared=True)
        return found if self._use.take(shared=True) else None

    def _check_attempts(self, attempts: int) -> None:
        status = self._directory.read_status()
        if attempts and status.phase == Phase.FAILED:  # before the first, it is an earlier run's failure
            raise EmbedError(status.trouble)
        if attempts == _MAX_START_ATTEMPTS:
            self._directory.check_writable()
            last_words = self._directory.log_file.read_text(errors="replace").strip().rpartition("\n")[2]
            raise EmbedError(
                f"the member has ended {attempts} times while it started; see {self._directory.log_file}, "
                f"which ends with: {level_and_text(last_words)[1]}"
            )

    def _is_member_ending(self) -> bool:
        lock = self._directory.users_lock
        has_users = not is_free(lock) and is_free(lock, shared=True)
        return not has_users and not is_free(self._directory.member_lock)

    def _run(self) -> None:
        while self._process_id == os.getpid():
            try:
                self._look_after_member()
                self.problem = ""
            except (OSError, EmbedError) as error:
                earlier, self.problem = self.problem, f"cannot run the member: {error}"
                if not earlier:
                    _log.error("%s", self.problem)
            if self._leaving.wait(_POLL_SECONDS):
                return
        # Under gevent a fork inherits this thread. If it ended there, `threading` would print a KeyError.
        threading.Event().wait()

    def _look_after_member(self) -> None:
        if not self._directory.private.exists():
            _log.warning("%s was deleted; the member starts again without it", self._directory.private)
            if self._leaving.wait(_LOST_DIRECTORY_SECONDS):
                return
        if not (settings := self._join()):
            return
        try:
            if settings.last_good is not None and self._entry.take():
                if self._directory.undo_trial():
                    _log.warning("a process has ended while it entered; the earlier settings count again")
            elif self._member.take():
                if self._is_restart_due(settings):
                    _log.warning("the member does not run; starting it")
                    self._start_member()
            elif self._is_outdated(settings) and self._entry.take():
                self._replace_member(settings)
        finally:
            self._member.release()
            self._entry.release()

    def _is_restart_due(self, settings: EmbedSettings) -> bool:
        release = settings.release.partition("+")[0]
        if release != RELEASE and self._has_users(release):
            return False  # one of them starts it, with the code that goes with the settings
        status = self._directory.read_status()
        delay_seconds = _RESTART_DELAY_SECONDS.get(status.phase)
        if delay_seconds is None or status.settings_id not in ("", settings.id):
            return True
        return abs(time.time() - self._directory.status_file.stat().st_mtime) >= delay_seconds

    def _is_outdated(self, settings: EmbedSettings) -> bool:
        """Whether the member runs an older release than this process, and no user still has that one."""
        status = self._directory.read_status()
        if status.phase != Phase.STARTED or status.settings_id != settings.id:
            return False
        if settings.id == self._tried_to_replace or _numbers(status.release) >= _numbers(RELEASE):
            return False
        return not self._has_users(status.release)

    def _has_users(self, release: str) -> bool:
        lock = self._directory.release_lock(release)
        return lock.exists() and not is_free(lock)

    def _replace_member(self, settings: EmbedSettings) -> None:
        if self._directory.read_settings() == settings:  # or another process has entered meanwhile
            _log.info("the member runs an earlier release; restarting it with %s", RELEASE)
            self._tried_to_replace = settings.id
            self._try(settings, settings)

    def _start_member(self) -> None:
        directory = self._directory
        directory.make()
        earlier = directory.read_status()
        has_failed = earlier.phase == Phase.FAILED and earlier.settings_id == self._settings.id
        directory.write_status(Status(Phase.STARTING, earlier.trouble if has_failed else IS_STARTING))
        with self._member.handing_over() as lock:
            command = member_command("member.main()", str(directory.root), str(lock), RELEASE)
            start_detached(command, directory.log_file, directory.private, lock)

    def _pass_log_on(self) -> None:
        if self._tail is None or not self._logging.is_held:
            self._tail = Tail(self._directory.log_file) if self._logging.take() else None
        for line in self._tail.read() if self._tail else ():
            level, text = level_and_text(line)
            _log.log(_LEVELS.get(level, logging.ERROR), "%s", text)


def _is_like(recorded: EmbedSettings, desired: EmbedSettings) -> bool:
    """Whether the stored settings have the same arguments as `desired`, and come from this release."""
    arguments = {
        (settings.name, *settings.members.items(), settings.fingerprint, settings.listen)
        for settings in (recorded, desired)
    }
    return len(arguments) == 1 and recorded.release.startswith(f"{RELEASE}+")


def _numbers(release: str) -> list[int]:
    return [int(digits) for digits in re.findall(r"\d+", release)]
