"""Shared code of the Python copiers of scripts/clients/copy.

    copy_….py BOOTSTRAP INPUT OUTPUT GROUP TRANSACTIONAL_ID

A copier of any language reads INPUT in the group (only what is committed), writes each record to OUTPUT with the same key and
value, and commits both, records and offsets, in one transaction of at most BATCH records. One in ABORT_ONE_IN it aborts, and
begins again where the group has committed. After an error that only a new producer gets over it exits, and is started again.
When its standard input ends it closes and leaves.
"""

import random
import sys
import threading

BATCH = 50
ABORT_ONE_IN = 6
SESSION_MS = 6000
HEARTBEAT_MS = 500
TIMEOUT_MS = 10_000  # the coordinator then aborts a killed copier's transaction, unless another copier took over its id

bootstrap, source, target, group, transactional_id = sys.argv[1:6]
stopping = threading.Event()


def await_end_of_input():
    sys.stdin.buffer.read()
    stopping.set()


threading.Thread(target=await_end_of_input, daemon=True).start()


def aborts():
    return random.randrange(ABORT_ONE_IN) == 0


def say(what, error=""):
    print(f"     {transactional_id}: {what} {error!r}", flush=True)
