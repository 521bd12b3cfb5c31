"""-elastic: frameworks that own the training loop. Every Python of a run loads this file, so it imports no torch.

On each peer the framework believes that it is alone, and goes through every batch. But when an update begins, the peers
divide its batches, compute them ahead of the framework, and exchange a record of what each step has returned and logged.
The framework then gets these records in place of its steps. An evaluation is divided in the same way.

docs/pytorch/trainer.md has the rules that most scripts meet. These are the others.

What a script sees:

- It has no RANK or WORLD_SIZE, and only its own GPU. With elastic() or RingrunStrategy it sees RANK and all GPUs.
- Until on_train_start has ended, Lightning's strategy.broadcast returns each worker's own value. An attribute of the module
  or of a callback that keeps the result then gets the first worker's.
- What only the reporting peer keeps in memory is lost with it. A service such as Weights & Biases then shows a new run.
  Only the peer that reports last follows push_to_hub=True after training.
- If the output folder has the time in its name, each worker may get its own, and a note names the one with the results.
- A newcomer reads a stream from the start of the epoch, before it joins.
- Under Trainer, a checkpoint of -checkpoint wins over resume_from_checkpoint only if each first host has one. A resumed run
  needs the same batches and the same -accumulate. Under Lightning it logs to its earlier version_N.

Metrics and other objects:

- A metric that a step updates counts all rows, whichever library it is from. A meter is an object with partial_fit, or with
  update and either reset or compute. A newcomer gets its counts, as it gets an object with a state_dict.
- An evaluation is divided if its steps only update torchmetrics that are submodules, or append to lists of the script or of
  a meter. Otherwise each peer evaluates everything. So it does if a step can reach what cannot be watched: an open file, a
  thread, an object of a C extension, or a very large array outside of a Dataset. In a training step, only one peer changes
  such an object. Global variables that are more than one import away are not watched.
- A loss that depends on the items that earlier batches of the same update have appended to a list is refused.

Workers with different settings:

- They are refused if they differ in the model's shapes, the size of an update, the length of training, clipping or the
  interval of evaluations, and under Trainer in the schedule, the options of TRL's losses or of an adapter, or DPO's
  ref_model. The run continues if only newcomers or a minority differ.
- Trainer's learning_rate, weight_decay and options of Adam must be equal at the start. A newcomer takes the run's.
- If Trainer's other arguments, model.config or Lightning's hparams differ, workers on CPUs in 32 bits compare their losses
  for one batch. Other workers are refused if a number differs. Folders, names and settings of the host may always differ.

For all frameworks:

    startup, launch       finding the framework, and how this worker was started
    driver, wrapping      what a framework's driver provides, and standing in for its methods
    run                   a peer's part in the run
    settings              comparing the arguments of the workers
    feed                  the batches, in the order of one process
    division, evaluation  dividing an update, and an evaluation
    rows, merging         whether a batch may be cut into rows, and joining the parts' records
    records               what a step does besides its gradient
    outputs               whether a step reads a list to which steps append
    reach                 the objects of any library that a step can change
    metrics               the objects of torchmetrics
    files, ending         folders that only some peers share, and the rest of the script
    values                nested values as bytes, and their rows

The drivers:

    hugging_face, hugging_face_beginnings, hugging_face_callbacks, hugging_face_gradients, hugging_face_settings
    lightning_strategy, lightning_checks, lightning_fit, lightning_data, lightning_state, lightning_logs,
    lightning_broadcasts
"""
