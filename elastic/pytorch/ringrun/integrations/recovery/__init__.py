"""With -recover each rank keeps a spare: a fork of its process that sleeps, and is renewed now and then.

If the rank is killed, the spare wakes and computes again what has happened since the fork. The peer answers its
collectives from a journal, so the other ranks only wait. A fork has every variable, random generator and iterator of the
script, so nothing needs to be known about it.

    keeper       the process that wakes the spare
    spare        when one is forked, and how it takes over; pacing has the limits on its age and its journal
    unsharing    the pages that a rank changes after a fork
    workers      the workers of DataLoaders, which keep spares too
    saves        torch's async_save, which is made to block
    notes        how the user learns of an obstacle
    patches      how calls of the script are intercepted

These modules go through what fork(2) drops or shares. Each lists what it can restore, and names everything else:

    forks        random generators, fork handlers, and the signal at the parent's death
    clocks       timers and CPU clocks
    signals      pending and handled signals
    threads      threads; pools has those of executors, and obstacles has those of torch, and GPUs
    children     child processes and their exit statuses
    memory       shared mappings, semaphores, asynchronous I/O, and MADV_DONTFORK
    descriptors  pipes, sockets and devices
    locks        locks and leases on files
    files        offsets, and changes to files; rereads has the files that are both read and written
    appends      output and logs, which must not get a line twice; with sizes for tell, and drafts for native code

A spare has another process ID, and its pages are not locked by mlock.
"""
