"""The one loop in which the suites wait for something."""

import time
from collections.abc import Callable


def until[T](condition: Callable[[], T], what: str = "the condition", seconds: float = 60, *, pause: float = 0.05,
             is_done: Callable[[T], object] = bool, ignored: tuple[type[Exception], ...] = ()) -> T:
    """Calls `condition` until its result `is_done`, and returns that. An `ignored` exception counts as "not yet"."""
    deadline = time.monotonic() + seconds
    while True:
        last: object
        try:
            last = result = condition()
            if is_done(result):
                return result
        except ignored as error:
            last = error
        if time.monotonic() > deadline:
            raise AssertionError(f"waited {seconds} s for {what}; last: {last}")
        time.sleep(pause)
