"""One process's use of the shared member: keeps it running, and passes its log on.

Every user supervises, so none depends on the one that started the member. They agree by the locks in
`folder.py` alone.
"""

from __future__ import annotations

import contextlib
import logging
import os
import threading
import time
from typing import TYPE_CHECKING

from miniraft.embed.folder import IS_STARTING, EmbedError, Phase, Status
from miniraft.embed.locks import FileLock, is_free
from miniraft.local.detached import start_detached
from miniraft.local.logs import Tail, level_and_text
from miniraft.local.process import STOP_TIMEOUT_SECONDS
from miniraft.program import python_command

if TYPE_CHECKING:
    from miniraft.embed.folder import Folder, Settings

START_TIMEOUT_SECONDS = 60.0
_MAX_START_ATTEMPTS = 3  # of a member that ends without saying why
_WAITING_POLL_SECONDS, _POLL_SECONDS = 0.01, 0.1
_RESTART_DELAY_SECONDS: dict[str, float] = {Phase.STARTING: 1.0, Phase.FAILED: 5.0}  # after its last word
_LOST_FOLDER_SECONDS = 1.0  # for whoever deletes it to finish
_LEVELS = {"debug": logging.DEBUG, "info": logging.INFO, "warn": logging.WARNING}

_log = logging.getLogger("miniraft.embed")
_log.addHandler(logging.NullHandler())  # otherwise warnings would go to stderr


class Supervisor:
    """Belongs to one process; a fork needs its own."""

    def __init__(self, folder: Folder, settings: Settings) -> None:
        self.problem = ""  # what keeps this process from supervising
        self._folder = folder
        self._settings = settings  # the last that were seen, in case the folder is lost
        self._process_id = os.getpid()
        self._use = FileLock(folder.users_lock)
        self._member = FileLock(folder.member_lock)
        self._logging = FileLock(folder.log_lock)
        self._tail: Tail | None = None
        self._leaving = threading.Event()
        self._thread = threading.Thread(target=self._run, name="etcd supervisor", daemon=True)

    def wait_until_started(self) -> None:
        """Starts the member unless it runs. Raises EmbedError and OSError; call `leave` then too."""
        folder, attempts = self._folder, 0
        deadline = time.monotonic() + START_TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            try:
                if self._join():
                    if self._member.take():
                        self._check_attempts(attempts)
                        self._start_member()
                        attempts += 1
                    elif self._has_started():
                        return
            except FileNotFoundError:
                if folder.private.exists():  # otherwise it was deleted just now, and is made again
                    raise
            time.sleep(_WAITING_POLL_SECONDS)
        raise EmbedError(
            f"the member in {folder.root} has not started within {START_TIMEOUT_SECONDS:g} s: see "
            f"{folder.log_file}, and whether its process is paused"
        )

    def supervise(self) -> None:
        """Goes on in the background, until `leave`."""
        self._thread.start()

    def leave(self) -> None:
        """Ends this use. If it was the last, waits until the member has ended."""
        self._leaving.set()
        if self._thread.is_alive():
            self._thread.join()
        self._member.release()
        self._use.release()
        deadline = time.monotonic() + STOP_TIMEOUT_SECONDS + 1
        with contextlib.suppress(OSError):  # the folder is gone, so the member ends too
            while self._is_member_ending() and time.monotonic() < deadline:
                time.sleep(_WAITING_POLL_SECONDS)
            self._pass_log_on()
        self._logging.release()

    def _join(self) -> bool:
        """Counts this process as a user, also in a folder that was deleted. False while the member ends."""
        folder = self._folder
        if not self._use.is_held:
            folder.make()
        self._pass_log_on()
        # Those in the folder count, so that a worker of an earlier deployment undoes nothing.
        if found := folder.read_settings():
            self._settings = found
        else:
            folder.write_settings(self._settings)
        return self._use.take(shared=True)

    def _has_started(self) -> bool:
        status = self._folder.read_status()
        return status.phase == Phase.STARTED and status.settings_id == self._settings.id

    def _check_attempts(self, attempts: int) -> None:
        status = self._folder.read_status()
        if attempts and status.phase == Phase.FAILED:  # before the first, it is an earlier run's failure
            raise EmbedError(status.trouble)
        if attempts == _MAX_START_ATTEMPTS:
            last_words = self._folder.log_file.read_text(errors="replace").strip().rpartition("\n")[2]
            raise EmbedError(
                f"the member has ended {attempts} times while it started; see {self._folder.log_file}, which "
                f"ends with: {level_and_text(last_words)[1]}"
            )

    def _is_member_ending(self) -> bool:
        lock = self._folder.users_lock
        has_users = not is_free(lock) and is_free(lock, shared=True)
        return not has_users and not is_free(self._folder.member_lock)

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
        if not self._folder.private.exists():
            _log.warning("%s was deleted; the member starts again without it", self._folder.private)
            if self._leaving.wait(_LOST_FOLDER_SECONDS):
                return
        try:
            if self._join() and self._member.take() and self._is_restart_due():
                _log.warning("the member does not run; starting it")
                self._start_member()
        finally:
            self._member.release()

    def _is_restart_due(self) -> bool:
        delay_seconds = _RESTART_DELAY_SECONDS.get(self._folder.read_status().phase)
        if delay_seconds is None:
            return True
        return abs(time.time() - self._folder.status_file.stat().st_mtime) >= delay_seconds

    def _start_member(self) -> None:
        folder = self._folder
        folder.make()
        earlier = folder.read_status()
        trouble = earlier.trouble if earlier.phase == Phase.FAILED else IS_STARTING
        folder.write_status(Status(Phase.STARTING, trouble))
        with self._member.handing_over() as lock:
            main = "from miniraft.embed.member import main; main()"
            command = python_command(main, str(folder.root), str(lock))
            start_detached(command, folder.log_file, folder.private, lock)

    def _pass_log_on(self) -> None:
        if self._tail is None or not self._logging.is_held:
            self._tail = Tail(self._folder.log_file) if self._logging.take() else None
        for line in self._tail.read() if self._tail else ():
            level, text = level_and_text(line)
            _log.log(_LEVELS.get(level, logging.ERROR), "%s", text)
