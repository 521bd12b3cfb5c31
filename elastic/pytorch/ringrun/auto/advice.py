"""The remedies that messages offer. Each depends on the mode of the run, which may refuse the usual one."""

from __future__ import annotations

import dataclasses


@dataclasses.dataclass
class Advice:
    """The mode of a run, as far as it is known, and the remedies that work in it."""

    has_sets: bool = False
    is_confidential: bool = False
    is_local: bool = False
    has_shard: bool = False

    @property
    def can_gather(self) -> bool:
        """Whether the script may call Ring.gather."""
        return not (self.has_sets or self.is_confidential or self.is_local or self.has_shard)

    def with_gather(self, remedy: str, otherwise: str) -> str:
        """Returns a remedy that needs Ring.gather, or another if the run refuses that."""
        return remedy if self.can_gather else otherwise

    def common_values(self) -> str:
        """Returns examples of values that are the same on all peers."""
        return self.with_gather("ring.steps or the result of ring.gather", "ring.steps")

    def common_metrics(self) -> str:
        """Returns where a script gets a metric that is the same on all peers."""
        if self.has_sets or self.is_confidential:
            return "from ring.sum(…, set=…)"
        return self.with_gather("from the loss after backward, from ring.gather or from ring.sum", "from ring.sum")

    def for_batch_norm(self) -> str:
        """Returns how a model with batch norm can learn what it does in one process."""
        if self.is_confidential or self.is_local or self.has_shard:
            return "use GroupNorm or LayerNorm"
        return "write model = torch.nn.SyncBatchNorm.convert_sync_batchnorm(model) before ringrun.join"

    def for_state(self, name: str) -> str:
        """Returns how to declare a variable that join cannot restore."""
        form = f"Make {name} a dict of numbers and tensors, or give it state_dict and load_state_dict, and declare it"
        if self.has_sets or self.is_confidential or self.is_local:  # Replica has none of these modes
            return f"{form} with ring.keep({name})"
        return f"{form}: {replica_lines(f', {name}={name}')}"

    def for_pairs(self) -> str:
        """Returns a sentence on mixup and the like."""
        return self.with_gather(
            "To pair them across the whole batch, as a single process does, take the partners from ring.gather",
            "To choose among more partners, draw them from this peer's data set",
        )


def replica_lines(state: str = "") -> str:
    """Returns the loop of a script that declares its state, in one line for a message."""
    return (
        f"`replica = ringrun.Replica(model, optimizer{state})`, `for batch in replica.batches(loader, epochs=n):`, "
        "`if replica.backward(loss): replica.step()`"
    )


advice = Advice()  # of this process's run; Member sets its fields
