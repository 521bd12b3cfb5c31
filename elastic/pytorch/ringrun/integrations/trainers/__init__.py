"""-elastic: frameworks that own the training loop. Every Python of a run loads this file, so it imports no torch.

On each peer the framework believes that it is alone, and goes through every batch. But when an update begins, the peers
divide its batches, compute them ahead of the framework, and exchange a record of what each step has returned and logged.
The framework then gets these records in place of its steps. An evaluation is divided in the same way.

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
