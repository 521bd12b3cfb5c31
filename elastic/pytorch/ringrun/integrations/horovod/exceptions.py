"""Horovod's exceptions."""


class HorovodInternalError(RuntimeError):
    """A collective has failed."""

    __module__ = "horovod.common.exceptions"


class Disagreement(HorovodInternalError):
    """The ranks ask for different things. Unlike the loss of a rank, this would happen again."""

    __module__ = "horovod.common.exceptions"


class HostsUpdatedInterrupt(RuntimeError):
    """Workers are waiting to join an elastic run."""

    def __init__(self, skip_sync: bool) -> None:
        super().__init__(skip_sync)
        self.skip_sync = skip_sync
