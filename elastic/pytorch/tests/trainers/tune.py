"""Fine-tunes a tiny model with Trainer: tune.py KIND [ARGUMENT=VALUE ...]

KIND is full, lora, sft, dpo, dpo-lora, reward, seq2seq, classifier, custom or stream.
"""

import ast
import copy
import multiprocessing
import random
import sys

import datasets
import peft
import tokenizers
import torch
import transformers as hf
import trl

multiprocessing.set_start_method("fork", force=True)  # any other would run this script again in each worker

kind = sys.argv[1]
options = {
    "output_dir": "out",
    "use_cpu": True,
    "bf16": False,
    "per_device_train_batch_size": 6,
    "per_device_eval_batch_size": 4,
    "gradient_accumulation_steps": 2,
    "num_train_epochs": 4,
    "learning_rate": 3e-3,
    "adam_epsilon": 1e-6,
    "warmup_steps": 3,
    "logging_steps": 3,
    "eval_strategy": "steps",
    "eval_steps": 4,
    "save_steps": 4,
    "save_total_limit": 2,
    "load_best_model_at_end": True,
    "disable_tqdm": True,
}
options.update((name, ast.literal_eval(value)) for name, value in (each.split("=") for each in sys.argv[2:]))

hf.set_seed(1)
datasets.disable_progress_bars()
words = ["pad", "end", *"abcdefghijklmn"]
splitter = tokenizers.Tokenizer(tokenizers.models.WordLevel({word: i for i, word in enumerate(words)}, "pad"))
splitter.pre_tokenizer = tokenizers.pre_tokenizers.Whitespace()
tokenizer = hf.PreTrainedTokenizerFast(tokenizer_object=splitter, pad_token="pad", eos_token="end")
rows = [{"input_ids": sorted(random.choices(range(2, 16), k=random.randint(3, 9)))} for _ in range(122)]

special = {"vocab_size": 16, "pad_token_id": 0, "eos_token_id": 1, "bos_token_id": 1}
trainer_class, arguments_class, extras = hf.Trainer, hf.TrainingArguments, {}
if kind == "seq2seq":
    config = hf.T5Config(d_model=16, d_kv=8, d_ff=16, num_layers=1, num_heads=2, dropout_rate=0.0, **special)
    config.decoder_start_token_id = 0
    model = hf.T5ForConditionalGeneration(config)
    rows = [{**row, "labels": row["input_ids"][::-2]} for row in rows]
    trainer_class, arguments_class = hf.Seq2SeqTrainer, hf.Seq2SeqTrainingArguments
    options.update(predict_with_generate=True, generation_max_length=4)
    extras["data_collator"] = hf.DataCollatorForSeq2Seq(tokenizer, model)
    extras["compute_metrics"] = lambda result: {"first": (result.predictions[:, 1] == result.label_ids[:, 0]).mean()}
elif kind == "classifier":
    sizes = {"dim": 16, "hidden_dim": 16, "n_layers": 1, "n_heads": 2}
    config = hf.DistilBertConfig(dropout=0.0, attention_dropout=0.0, seq_classif_dropout=0.0, **sizes, **special)
    model = hf.DistilBertForSequenceClassification(config)
    rows = [{**row, "label": int(row["input_ids"][0] > 2) ^ (i >= 100)} for i, row in enumerate(rows)]  # it gets worse
    extras["compute_metrics"] = lambda result: {"accuracy": (result.predictions.argmax(1) == result.label_ids).mean()}
    extras["callbacks"] = [hf.EarlyStoppingCallback(8)]
else:
    config = hf.GPT2Config(n_embd=16, n_layer=1, n_head=2, resid_pdrop=0.0, embd_pdrop=0.0, attn_pdrop=0.0, **special)
    model = hf.GPT2LMHeadModel(config)
    if kind == "sft":
        trainer_class, arguments_class = trl.SFTTrainer, trl.SFTConfig
    elif kind == "reward":
        config.num_labels = 1
        model = hf.GPT2ForSequenceClassification(config)
        model.transformer.ln_f.bias.requires_grad_(False)  # it cancels out in a pair, so Adam would follow rounding errors
        trainer_class, arguments_class = trl.RewardTrainer, trl.RewardConfig
    elif kind.startswith("dpo"):
        trainer_class, arguments_class = trl.DPOTrainer, trl.DPOConfig
        extras["ref_model"] = copy.deepcopy(model) if kind == "dpo" else None
    else:
        extras["data_collator"] = hf.DataCollatorForLanguageModeling(tokenizer, mlm=False)
    if kind.endswith("lora"):
        model = peft.get_peft_model(model, peft.LoraConfig(task_type="CAUSAL_LM", r=2, fan_in_fan_out=True))


class Distiller(hf.Trainer):
    def compute_loss(self, model, inputs, return_outputs=False, num_items_in_batch=None):
        outputs = model(**inputs, num_items_in_batch=num_items_in_batch)
        with torch.no_grad():
            wanted = teacher(inputs["input_ids"]).logits
        distance = (outputs.logits - wanted).square().mean()
        if model.training and self.state.global_step % 5 == 0:
            self.log({"distance": distance.item()})

        loss = outputs.loss + (self.state.global_step > 5) * distance  # from then on, it does not add up over rows
        return (loss, outputs) if return_outputs else loss


class Follower(hf.TrainerCallback):
    epochs = 0

    def on_epoch_begin(self, args, state, control, **_):
        self.epochs += 1

    def on_step_end(self, args, state, control, model, **_):
        for average, p in zip(teacher.parameters(), model.parameters()):
            average.data.lerp_(p.data, 0.1 * self.epochs)
        control.should_epoch_stop = state.global_step == 6

    def on_epoch_end(self, args, state, control, **_):
        trainer.log({"on train": trainer.predict(train.select(range(9))).metrics["test_loss"]})


if kind == "custom":
    teacher = copy.deepcopy(model)
    trainer_class = Distiller
    extras["callbacks"] = [Follower()]

if kind.startswith(("dpo", "reward")):
    texts = [" ".join(words[i] for i in row["input_ids"]) for row in rows]
    rows = [{"prompt": text[0], "chosen": f"{text[1:]} ", "rejected": f" {text[:2:-1]} "} for text in texts]

train, held_out = datasets.Dataset.from_list(rows[:100]), datasets.Dataset.from_list(rows[100:])
if kind == "stream":
    train = train.to_iterable_dataset(2).shuffle(seed=3, buffer_size=10)

arguments = arguments_class(**options)
trainer = trainer_class(
    model, args=arguments, train_dataset=train, eval_dataset=held_out, processing_class=tokenizer, **extras
)
trainer.train(arguments.resume_from_checkpoint)
trainer.evaluate()
trainer.save_model("final")

result = dict((model if kind.endswith("lora") else type(model).from_pretrained("final")).state_dict())
for i, entry in enumerate(trainer.state.log_history):
    result.update((f"log {i} {key}", value) for key, value in entry.items() if not key.endswith(("time", "second")))
torch.save(result, "result.pt")
print("the script has ended")
