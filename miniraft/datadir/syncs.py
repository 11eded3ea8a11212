"""Asynchronous fdatasync for the event loop: in a thread, or in the kernel by Linux AIO.

AIO takes half the CPU time: no thread is woken, and none has to reacquire the GIL from the event
loop to report the result. With idle CPUs it is also faster. But the kernel runs the sync in a
kernel thread bound to the CPU of the caller, so when all CPUs are busy it waits its turn
there. `Syncs` therefore measures both ways, uses the faster one, and keeps measuring.

The AIO system calls are made by number: the C library has no functions for them, and the Python
packages that wrap them are a thousand times the size of this file.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
import platform
import struct
import threading
from functools import partial
from queue import SimpleQueue
from time import perf_counter
from typing import TYPE_CHECKING, Any, Final, TypeAlias, TypeVar

from miniraft.common import system

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable

Result = TypeVar("Result")
# Called on the event loop when a sync ends, with None or its error.
Done: TypeAlias = "Callable[[Exception | None], None]"

_TRY_OTHER_WAY_EVERY: Final = 32
_STEP: Final = 0.1  # of the running median; a few very slow syncs would dominate an average
_CLEARLY: Final = 1.2  # the ratio from which AIO counts as faster

# io_setup, io_destroy, io_getevents, io_submit; from asm/unistd.h
_NUMBERS: Final = {"x86_64": (206, 207, 208, 209), "aarch64": (0, 1, 4, 2), "riscv64": (0, 1, 4, 2)}

# struct iocb: data, key, flags, opcode, priority, descriptor, buffer, length, offset, 0, flags, eventfd
_REQUEST: Final = struct.Struct("<QIIHhIQQqQII")
_SYNC_DATA: Final = 3  # IOCB_CMD_FDSYNC
_NOTIFY_EVENTFD: Final = 1  # IOCB_FLAG_RESFD
# struct io_event: data, request, result, 0
_EVENT_BYTES: Final = 32
_RESULT: Final = struct.Struct("<16xq")


class Worker:
    """A thread that runs jobs one at a time and reports each result on the event loop.

    Has less overhead than an executor, which matters because it adds to the latency of every write.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._jobs: SimpleQueue[tuple[Callable[[], Any], Callable[[Any, Exception | None], None]] | None]
        self._jobs = SimpleQueue()
        self._thread = threading.Thread(target=self._run, name="log", daemon=True)
        self._thread.start()

    def do(self, work: Callable[[], Result], done: Callable[[Result | None, Exception | None], None]) -> None:
        """Calls `work` in the thread, then `done` on the event loop with its result or error."""
        self._jobs.put((work, done))

    def stop(self) -> None:
        """Finishes the queued jobs and ends the thread. Blocks."""
        self._jobs.put(None)
        self._thread.join()

    def _run(self) -> None:
        while (job := self._jobs.get()) is not None:
            work, done = job
            result, failure = None, None
            try:
                result = work()
            except Exception as error:  # noqa: BLE001 (passed to `done`)
                failure = error
            with contextlib.suppress(RuntimeError):  # the event loop is closed
                self._loop.call_soon_threadsafe(done, result, failure)


class Syncs:
    """Runs fdatasync, one call at a time, in whichever way is currently faster."""

    def __init__(self, loop: asyncio.AbstractEventLoop, worker: Worker) -> None:
        self._worker = worker
        self._kernel: KernelSync | None = None
        with contextlib.suppress(OSError):
            self._kernel = KernelSync(loop)
        self._seconds = {True: 0.0, False: 0.0}  # the approximate median, with AIO and without
        self._count = 0

    def start(self, descriptor: int, done: Done) -> None:
        """Starts to sync a file; `done` is called on the event loop when that ends."""
        kernel_is_quicker = self._seconds[True] * _CLEARLY < self._seconds[False]
        self._count += 1
        by_kernel = kernel_is_quicker ^ (self._count % _TRY_OTHER_WAY_EVERY == 0)
        began = perf_counter()

        def ended(_: object, error: Exception | None) -> None:
            seconds, usual = perf_counter() - began, self._seconds[by_kernel]
            self._seconds[by_kernel] = usual * (1 + _STEP if seconds > usual else 1 - _STEP) or seconds
            done(error)

        if not by_kernel or self._kernel is None or not self._kernel.start(descriptor, partial(ended, None)):
            by_kernel = False
            self._worker.do(partial(system.sync_data, descriptor), ended)

    def close(self) -> None:
        """Releases the resources. No sync may be running."""
        if self._kernel is not None:
            self._kernel.close()


class KernelSync:
    """fdatasync by Linux AIO, one at a time. Invariant: `_done` is set exactly while one is running."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        """Creates an AIO context, and an eventfd on which the event loop learns of finished syncs.

        Raises OSError where the system does not support AIO or denies its use.
        """
        numbers = _NUMBERS.get(platform.machine()) if system.IS_LINUX and hasattr(os, "eventfd") else None
        if numbers is None:
            raise OSError(errno.ENOSYS, "no asynchronous syncs on this system")
        # PyDLL keeps the GIL during a call: each call returns immediately.
        self._call = ctypes.PyDLL(None, use_errno=True).syscall
        self._call.restype = ctypes.c_long
        io_setup, *others = map(ctypes.c_long, numbers)
        self._io_destroy, self._io_getevents, self._io_submit = others
        self._context = ctypes.c_ulong(0)
        self._checked(self._call(io_setup, ctypes.c_long(1), ctypes.byref(self._context)))
        self._eventfd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._request = ctypes.create_string_buffer(_REQUEST.size)
        self._requests = (ctypes.c_void_p * 1)(ctypes.addressof(self._request))
        self._event = ctypes.create_string_buffer(_EVENT_BYTES)
        self._one = ctypes.c_long(1)
        self._done: Done | None = None
        self._loop = loop
        loop.add_reader(self._eventfd, self._on_event)

    def start(self, descriptor: int, done: Done) -> bool:
        """Starts an fdatasync; `done` is called on the event loop when it ends.

        Returns False if the kernel rejects the request; `done` is not called then.
        """
        _REQUEST.pack_into(
            self._request, 0, 0, 0, 0, _SYNC_DATA, 0, descriptor, 0, 0, 0, 0, _NOTIFY_EVENTFD, self._eventfd
        )
        if self._call(self._io_submit, self._context, self._one, self._requests) != 1:
            return False
        self._done = done
        return True

    def close(self) -> None:
        """Releases the resources. Waits for a running sync, but does not call its `done`."""
        self._loop.remove_reader(self._eventfd)
        self._call(self._io_destroy, self._context)
        os.close(self._eventfd)

    def _on_event(self) -> None:
        os.eventfd_read(self._eventfd)
        self._checked(self._call(self._io_getevents, self._context, self._one, self._one, self._event, None))
        (result,) = _RESULT.unpack_from(self._event)
        done, self._done = self._done, None
        if done is not None:
            done(OSError(-result, os.strerror(-result)) if result < 0 else None)

    @staticmethod
    def _checked(result: int) -> None:
        if result < 0:
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number))
