"""What -elastic does to Hugging Face's Trainer, for a script that asks for it itself. Import it before TrainingArguments is
called.

    from ringrun.transformers import elastic

    trainer = elastic(Trainer(model, arguments, train_dataset=data))
"""

from typing import TypeVar

from .integrations.trainers.hugging_face import drive

__all__ = ["elastic"]

AnyTrainer = TypeVar("AnyTrainer")


def elastic(trainer: AnyTrainer) -> AnyTrainer:
    """Lets a Trainer train with the other peers of a run, and returns it. Without a launcher it trains alone."""
    drive(trainer)
    return trainer
