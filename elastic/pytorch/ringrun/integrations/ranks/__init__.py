"""Runs scripts that were written for torchrun or horovodrun, and do not import ringrun.

sitecustomize.py loads the package under the name _ringrun, without its __init__.py, so that nothing of ringrun.Replica
applies to such a script.

    hooks         what is patched when Python starts
    distributed   init_process_group and new_group
    backend       the ProcessGroup of torch.distributed
    arguments     the forms in which its collectives can be called
    methods       these collectives
    work          the Work that they return
    background    results for which the script does not wait
    store         the key-value store
    collectives   the collectives on tensors, for methods and for the folder horovod
    pickles       objects from a guest
    run           this process as a rank
    updates       the heap and the optimizers of a large model
    lone_trainer  a framework that ignores the other ranks
    lifetime      its exit handlers, and whether it has a spare
    channel       requests to the peer
"""
