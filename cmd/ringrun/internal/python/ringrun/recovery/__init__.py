"""With -recover each rank keeps a spare: a fork of its process that sleeps, and is renewed now and then.

If the rank is killed, the spare wakes and computes again what has happened since the fork. The peer answers its
collectives from a journal, so the other ranks only wait. A fork has every variable, random generator and iterator of the
script, so nothing needs to be known about it. These modules deal with what a fork lacks or shares:

    keeper      the process that wakes the spare
    spare       when one is forked, and how it takes over
    obstacles   threads, child processes and shared memory
    workers     the workers of DataLoaders, which keep spares too
    files       changes to files
    appends     output and logs, which must not get a line twice
"""
