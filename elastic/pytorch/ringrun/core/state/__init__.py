"""The state of a script, besides its weights.

The files:

    declared, storable           the state that a script declares, and the values in it
    supplement                   what travels beside that state, such as strides and ties
    unlisted, extras, inventory  non-persistent buffers, extra state, and changes of the model's structure
    scratch                      whether a buffer that differs between the peers matters
    first_values, options        what a resumed script has changed, and the options that are compared for that
    changed_settings, literals   what becomes of those changes, and telling a setting from a time or a random number
    carried, watch               the undeclared variables and attributes that training has changed, and finding them
    attributes, variables        the places of the script's objects, within and outside of their __dict__
    objects, packing             the values of those places as JSON and tensors, and as bytes
    loading, metrics             what the loading of data changes, and the counts of torchmetrics
    schedules                    following a schedule of another length after resuming
    outlines                     how the states of two peers differ
"""
