"""The strategy that -elastic gives to Lightning, for a script that names it itself.

    from ringrun.lightning import RingrunStrategy

    trainer = L.Trainer(strategy=RingrunStrategy())

After the import, strategy="ringrun" works too. A script for pytorch_lightning imports that package first.
"""

import importlib
import sys

from .integrations.trainers.lightning_strategy import NAME, strategy_class

__all__ = ["RingrunStrategy"]

_package = sys.modules.get("pytorch_lightning") or importlib.import_module("lightning.pytorch")
RingrunStrategy = strategy_class(_package)
_package.strategies.StrategyRegistry.register(NAME, RingrunStrategy, override=True)
