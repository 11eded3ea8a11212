"""Asks several members at once, with a thread for each."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeVar

from miniraft.common.system import WAIT_SLICE_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable


Item = TypeVar("Item")
Result = TypeVar("Result")


def in_parallel(work: Callable[[Item], Result], items: Iterable[Item]) -> list[Result]:
    """Calls `work` for each item in a separate thread; returns the results in order.

    Raises the first error of `work`. An interrupt does not wait for the threads.
    """
    from threading import Thread

    numbered = list(enumerate(items))
    results: dict[int, Result] = {}
    errors: list[Exception] = []

    def run(number: int, item: Item) -> None:
        try:
            results[number] = work(item)
        except Exception as error:  # noqa: BLE001 (the caller raises it)
            errors.append(error)

    threads = [Thread(target=run, args=pair, daemon=True) for pair in numbered[1:]]
    for thread in threads:
        thread.start()
    if numbered:
        run(*numbered[0])
    for thread in threads:
        while thread.is_alive():
            thread.join(WAIT_SLICE_SECONDS)
    if errors:
        raise errors[0]
    return [results[number] for number, _ in numbered]
