"""LoRA with peft, on a small language model of transformers. Prompts and padding have no labels."""

import torch
from peft import LoraConfig, get_peft_model, get_peft_model_state_dict
from torch.nn.utils.rnn import pad_sequence
from torch.utils.data import DataLoader
from transformers import LlamaConfig, LlamaForCausalLM, get_linear_schedule_with_warmup

import ringrun

EPOCHS = 4


def collate(texts):
    tokens = pad_sequence(texts, batch_first=True)
    labels = tokens.masked_fill(tokens == 0, -100)
    labels[:, :2] = -100
    return {"input_ids": tokens, "attention_mask": (tokens != 0).long(), "labels": labels}


torch.manual_seed(0)
texts = [torch.randint(1, 3, (4 + i % 9,)).cumsum(0) for i in range(85)]
loader = DataLoader(texts, batch_size=8, shuffle=True, collate_fn=collate)

config = LlamaConfig(vocab_size=32, hidden_size=16, intermediate_size=32, num_hidden_layers=2, num_attention_heads=2)
model = get_peft_model(LlamaForCausalLM(config), LoraConfig(task_type="CAUSAL_LM", r=2, target_modules=["q_proj", "v_proj"]))
optimizer = torch.optim.AdamW(model.parameters(), lr=0.003, eps=1e-5)
scheduler = get_linear_schedule_with_warmup(optimizer, 5, EPOCHS * len(loader))

total = 0
replica = ringrun.Replica(model, optimizer, scheduler=scheduler)
for batch in replica.batches(loader, epochs=EPOCHS):
    outputs = model(**batch)
    if replica.backward(outputs.loss):
        replica.step()
        scheduler.step()
        total += outputs.loss.detach()

replica.save(lambda: torch.save({**get_peft_model_state_dict(model), "total": total}, "result.pt"))
