"""How many random examples are compared, and how they are chosen."""

import os
from random import Random

from hypothesis import HealthCheck, Phase, settings
from hypothesis.internal.conjecture.providers import AVAILABLE_PROVIDERS, PrimitiveProvider

_REQUESTED_COUNT = int(os.environ.get("MINIRAFT_DIFFERENCE_EXAMPLES", "0"))


class IndependentChoices(PrimitiveProvider):
    """A backend for Hypothesis that makes every choice at random, independently of earlier examples.

    The default backend derives most examples from the previous one by a small change. For long sequences of
    requests that is mostly repetition: of 1,872 requests, 334 were distinct.
    """

    def __init__(self, data, /):
        super().__init__(data)
        self._random = Random(None if _REQUESTED_COUNT else 0)

    def draw_boolean(self, p=0.5):
        return self._random.random() < p

    def draw_integer(self, min_value, max_value, **_):
        return self._random.randint(min_value, max_value)

    def draw_bytes(self, min_size, max_size):
        return self._random.randbytes(self._random.randint(min_size, max_size))

    def draw_float(self, *_, **__):
        raise NotImplementedError("use sampled_from, so that requests conflict")

    draw_string = draw_float


AVAILABLE_PROVIDERS["independent"] = f"{__name__}.IndependentChoices"


def examples(default_count):
    """Returns settings for `default_count` deterministic examples.

    MINIRAFT_DIFFERENCE_EXAMPLES=N runs N random examples instead, and shrinks a failing one. That takes
    minutes, which is too long for the default run.
    """
    return settings(
        backend="independent",
        max_examples=_REQUESTED_COUNT or default_count,
        phases=[Phase.generate, Phase.shrink] if _REQUESTED_COUNT else [Phase.generate],
        database=None,
        suppress_health_check=list(HealthCheck),
    )
