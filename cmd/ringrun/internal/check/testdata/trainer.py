"""Scripts for the Trainer of transformers, to run with -elastic. The argument names a case of cases.txt."""

import shutil

import torch
from torch.utils.data import Dataset
from transformers import BertConfig, BertForSequenceClassification, Trainer, TrainerCallback, TrainingArguments

import toy

LENGTH = 8


class Sentences(Dataset):
    """Sentences whose class follows from the first word. The model sees their first `visible` words."""

    def __init__(self, count, seed, visible=LENGTH):
        self.words = torch.randint(1, toy.WORDS, (count, LENGTH), generator=torch.Generator().manual_seed(seed))
        self.visible = visible

    def __len__(self):
        return len(self.words)

    def __getitem__(self, index):
        words = self.words[index]
        mask = torch.arange(LENGTH) < self.visible
        return {"input_ids": words, "attention_mask": mask.long(), "labels": words[0] % toy.CLASSES}


def train(data=None, dropout=0.0, callbacks=None, save_strategy="no", **options):
    config = BertConfig(
        vocab_size=toy.WORDS,
        hidden_size=16,
        intermediate_size=32,
        num_hidden_layers=1,
        num_attention_heads=2,
        max_position_embeddings=LENGTH,
        num_labels=toy.CLASSES,
        hidden_dropout_prob=dropout,
        attention_probs_dropout_prob=dropout,
    )
    arguments = TrainingArguments(
        output_dir="output",
        per_device_train_batch_size=toy.BATCH_SIZE // 2,
        gradient_accumulation_steps=2,
        num_train_epochs=4,
        learning_rate=0.005,
        logging_steps=10,
        save_strategy=save_strategy,
        report_to="none",
        disable_tqdm=True,
        use_cpu=True,
        **options,
    )

    trainer = Trainer(
        BertForSequenceClassification(config),
        arguments,
        train_dataset=data or Sentences(toy.ROWS, seed=1),
        eval_dataset=Sentences(24, seed=2),
        callbacks=callbacks,
    )
    trainer.train()
    trainer.save_model("tuned")


# Right scripts


def plain():
    train()


def checkpoints():
    train(save_strategy="epoch", eval_strategy="epoch", save_total_limit=2, load_best_model_at_end=True)


def dropout():
    train(dropout=0.1)


class Curriculum(TrainerCallback):
    def __init__(self, data):
        self.data = data

    def on_epoch_end(self, args, state, control, **kwargs):
        self.data.visible += 2


def changed_dataset():
    data = Sentences(toy.ROWS, seed=1, visible=2)
    train(data, callbacks=[Curriculum(data)])


# Wrong scripts


def deleted_output():
    """A new worker deletes the checkpoints of the earlier epochs."""
    shutil.rmtree("output", ignore_errors=True)
    train(save_strategy="epoch")


if __name__ == "__main__":
    toy.run_case(globals())
