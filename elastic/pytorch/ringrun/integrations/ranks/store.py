"""The key-value store that the ranks share, in place of torch's TCPStore. The peer of rank 0 keeps it; see store.go."""

from __future__ import annotations

import base64
import datetime
import json
from typing import Any

import torch.distributed as dist

from ...core.errors import Error, refusal, script_line
from . import run
from .channel import LEAST_REGION, Call, Kind

MOST_VALUE = 256 << 10  # bytes; as in store.go
MOST_KEY = 4 << 10


class Store(dist.Store):
    """The methods that torch's C++ calls. Scripts reach them through a PrefixStore."""

    def set(self, key: str, value: bytes) -> None:
        _call("set", key, Value=_encode(value))

    def append(self, key: str, value: bytes) -> None:
        _call("append", key, Value=_encode(value))

    def get(self, key: str) -> bytes:
        return _await("get", key, self.timeout.total_seconds())

    def add(self, key: str, amount: int) -> int:
        _, total = _call("add", key, Amount=amount)
        return int(total)

    def compare_set(self, key: str, expected: bytes, value: bytes) -> bytes:
        _, current = _call("compare_set", key, Expected=_encode(expected), Value=_encode(value))
        return current

    def check(self, keys: list[str]) -> bool:
        return all(_call("check", key)[0] for key in keys)

    def wait(self, keys: list[str], timeout: datetime.timedelta | None = None) -> None:
        for key in keys:
            _await("check", key, (self.timeout if timeout is None else timeout).total_seconds())

    def delete_key(self, key: str) -> bool:
        was_found, _ = _call("delete_key", key)
        return was_found

    def num_keys(self) -> int:
        _, count = _call("num_keys", "")
        return int(count)

    def has_extended_api(self) -> bool:
        return True

    def clone(self) -> Store:
        return self

    # The names under which C++ looks for these.
    deleteKey = delete_key
    getNumKeys = num_keys


def _encode(value: bytes | str) -> str:
    data = value.encode() if isinstance(value, str) else bytes(value)
    if len(data) > MOST_VALUE:
        raise refusal(f"the store holds at most {MOST_VALUE >> 10} KiB for a key, not {len(data)} bytes: use a collective")
    return base64.b64encode(data).decode()


def _await(op: str, key: str, timeout: float) -> bytes:
    """Calls the store once it has a key. A timeout of 0 means none."""
    is_found, value = _call(op, key, WaitSeconds=timeout or datetime.timedelta.max.total_seconds())
    if not is_found:
        error = getattr(dist, "DistStoreError", Error)
        raise error(f"{script_line()}: wait timeout after {timeout:g} s: no rank has set the key {key!r} in the store")
    return value


def _call(op: str, key: str, **fields: Any) -> tuple[bool, bytes]:
    """Sends a storeCall. Returns whether the key existed, and the value of the reply."""
    joined = run.join()
    if joined.place.has_guests:
        raise refusal("a run with a guest has no store, since libraries unpickle its values: use ringrun ticket -owner")
    if len(key) > MOST_KEY:
        raise refusal(f"a key of the store has at most {MOST_KEY} characters, not {len(key)}")

    call = Call(Kind.STORE, f"{op} in the store\n{script_line()}")
    room = 2 * MOST_VALUE if op in ("get", "compare_set") else LEAST_REGION
    reply = json.loads(joined.channel.ask(call, json.dumps({"Op": op, "Key": key, **fields}).encode(), room=room))
    if reply["Error"]:
        raise Error(f"{script_line()}: {op} of the key {key!r}: {reply['Error']}")
    return reply["Found"], base64.b64decode(reply["Value"] or "")
