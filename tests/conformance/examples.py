"""How many random examples are compared, and how they are chosen."""

import os

from hypothesis import HealthCheck, Phase, settings

_REQUESTED_COUNT = int(os.environ.get("MINIRAFT_DIFFERENCE_EXAMPLES", "0"))


def examples(default_count):
    """Returns settings for `default_count` deterministic examples.

    MINIRAFT_DIFFERENCE_EXAMPLES=N runs N random examples instead, and shrinks a failing one. That takes
    minutes, which is too long for the default run.
    """
    return settings(
        backend="independent",
        max_examples=_REQUESTED_COUNT or default_count,
        derandomize=settings.default.derandomize and not _REQUESTED_COUNT,
        phases=[Phase.generate, Phase.shrink] if _REQUESTED_COUNT else [Phase.generate],
        database=None,
        suppress_health_check=list(HealthCheck),
    )
