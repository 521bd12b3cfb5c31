"""The arguments of Replica.batches that concern a site, and the parts of the loop that they select."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from torch.utils.data import DataLoader

from .. import rounds
from ..errors import refusal
from ..model import Entry, Model
from ..privacy.budget import Budget
from ..privacy.pieces import PrivatePieces
from ..privacy.session import PrivateRounds, PrivateSession
from ..replica.loop_variables import LoopVariables
from ..replica.pieces import Pieces, Schedule
from ..replica.reader import Reader
from ..replica.seeding import SeededOrder
from ..replica.session import Session
from ..state.declared import Declared
from . import constants
from .order import SetOrder
from .pieces import SitePieces
from .rounds import SiteRounds
from .session import Declaration, SiteSession
from .variables import SiteVariables

EXAMPLE = 'replica.batches(loader, epochs=4, set="north")'


def declare(
    name: Any, per_site: Sequence[str], common: Sequence[str], epsilon: Any, clip: Any, delta: Any, is_alone: bool
) -> Site | None:
    """Returns the Site for these arguments, or None if the script trains on its loader like any other."""
    budget = Budget.of(epsilon, clip, delta)
    declaration = Declaration(name, _names("per_site", per_site), _names("common", common))
    if name is None:
        for argument, value in {"epsilon": budget, "per_site": per_site, "common": common}.items():
            if value:
                raise refusal(f"{argument}= needs set=, which names the data of this site, as in {EXAMPLE}")
        return None

    if not isinstance(name, str) or not name:
        raise refusal(f"set is {name!r:.40}, expected a name for the data of this site, as in {EXAMPLE}")
    if is_alone and budget is not None:
        raise refusal("epsilon= needs a peer, which adds the noise and keeps the budget: start the script with ringrun -n 1")
    return None if is_alone else Site(declaration, budget)


def _names(argument: str, given: Any) -> list[str]:
    names = list(given) if isinstance(given, (list, tuple, set)) else [given]
    if not all(isinstance(each, str) and each for each in names):
        raise refusal(f'{argument}= needs a list of names, as in {argument}=["input_mean", "encoder"]')
    return names


class Site:
    """Makes the parts of a loop, in the order of its methods."""

    def __init__(self, declaration: Declaration, budget: Budget | None) -> None:
        self._declaration = declaration
        self._budget = budget

    def order(self, loader: DataLoader, seed: int, state: dict[str, Any], script_seed: int | None, turns: int) -> SetOrder:
        """Returns the order of a loader. The arguments are those of SeededOrder."""
        if turns > 1:
            raise refusal("with set= each batch serves one update: in place of turns=, take turns by replica.steps % 2")

        order = SetOrder(loader, self._declaration.name, seed, state, script_seed)
        if self._budget is not None:
            self._budget.check(loader)
            order.draws_samples = False
        return order

    def own_constants(self, model: Model) -> set[Entry]:
        """Returns those that stay at this site."""
        return {entry for entry in constants.entries_of(model) if constants.is_named(entry.name, self._declaration.per_site)}

    def session(self, declared: Declared, program: str, averages_buffers: bool, schedule: Schedule) -> SiteSession:
        """Joins the run."""
        limits = [schedule.epochs, schedule.steps]
        arguments: list[Any] = [self._declaration, declared, program, averages_buffers]
        arguments += limits if rounds.are_wanted() else [limits]
        if self._budget is None:
            return SiteRounds(*arguments) if rounds.are_wanted() else SiteSession(*arguments)

        plan = self._budget.plan(schedule)
        return PrivateRounds(plan, *arguments) if rounds.are_wanted() else PrivateSession(plan, *arguments)

    def variables(self, session: Session, order: SeededOrder) -> LoopVariables:
        """Returns the watch over the script's variables."""
        return SiteVariables(session, order.data(), self._declaration.per_site)

    def pieces(
        self, session: Session, order: SeededOrder, reader: Reader, schedule: Schedule, variables: LoopVariables
    ) -> Pieces:
        """Returns the micro-batches."""
        assert isinstance(session, SiteSession) and isinstance(order, SetOrder)
        if self._budget is None:
            return SitePieces(session, order, reader, schedule)

        assert isinstance(session, PrivateSession)
        return PrivatePieces(session, order, reader, schedule, variables, self._budget.clip)
