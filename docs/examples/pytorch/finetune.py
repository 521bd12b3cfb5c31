"""Fine-tunes a pretrained language model on a text file. Nothing in it is specific to ringrun.

    python3 finetune.py notes.txt
    ringrun -H a,b,c -elastic python3 finetune.py notes.txt --lora

It needs transformers and accelerate, and peft for --lora.
"""

import argparse
import sys
from pathlib import Path

from transformers import (
    AutoModelForCausalLM,
    AutoTokenizer,
    Trainer,
    TrainingArguments,
    default_data_collator,
    set_seed,
)

HELD_OUT = 10  # one of so many blocks


def read_text(file: Path) -> str:
    try:
        return file.read_text(encoding="utf-8-sig")
    except OSError as error:
        sys.exit(str(error))
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        sys.exit(f"{file}: line {line} has bytes that are not text: save the file as UTF-8")


def main() -> None:
    parser = argparse.ArgumentParser(description="Fine-tunes a pretrained language model on a text file.")
    parser.add_argument("text", type=Path)
    parser.add_argument("--model", default="distilbert/distilgpt2", help="a name on Hugging Face, or a folder")
    parser.add_argument("--lora", action="store_true", help="train only low-rank adapters")
    parser.add_argument("--steps", type=int, default=100)
    parser.add_argument("--block", type=int, default=128, help="tokens in a row")
    parser.add_argument("--output", default="tuned")
    options = parser.parse_args()

    text = read_text(options.text)
    tokenizer = AutoTokenizer.from_pretrained(options.model)
    tokens = tokenizer(text, verbose=False)["input_ids"]
    blocks = [tokens[end - options.block : end] for end in range(options.block, len(tokens) + 1, options.block)]
    if len(blocks) < HELD_OUT:
        sys.exit(
            f"{options.text} has {len(tokens)} tokens, but {HELD_OUT * options.block} are needed: add text, or lower --block"
        )
    rows = [{"input_ids": block, "labels": block} for block in blocks]
    held_out = len(rows) // HELD_OUT

    set_seed(0)
    model = AutoModelForCausalLM.from_pretrained(options.model)
    if options.lora:
        from peft import LoraConfig, get_peft_model

        model = get_peft_model(model, LoraConfig(task_type="CAUSAL_LM"))

    arguments = TrainingArguments(
        options.output,
        max_steps=options.steps,
        per_device_train_batch_size=4,
        gradient_accumulation_steps=3,
        learning_rate=1e-3 if options.lora else 5e-5,
        logging_steps=2,
        eval_strategy="steps",
        eval_steps=0.25,
        save_strategy="no",
        disable_tqdm=True,
    )
    trainer = Trainer(
        model,
        arguments,
        default_data_collator,
        train_dataset=rows[:-held_out],
        eval_dataset=rows[-held_out:],
        processing_class=tokenizer,
    )
    trainer.train()
    trainer.save_model()
    print(f"held-out loss {trainer.evaluate()['eval_loss']:.4f}; the model is in {options.output}")


if __name__ == "__main__":
    main()
