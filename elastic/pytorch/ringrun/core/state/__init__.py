"""The state of a script, besides its weights.

The files:

    declared, storable           the state that a script declares, and the values in it
    supplement                   what travels beside that state, such as strides and ties
    unlisted, extras, inventory  non-persistent buffers, extra state, and changes of the model's structure
    scratch                      whether a buffer that differs between the peers matters
    first_values, options        what a resumed script has changed, and the options that are compared for that
    schedules                    following a schedule of another length after resuming
    outlines                     how the states of two peers differ
"""
