"""With -recover each rank keeps a spare: a fork of its process that sleeps, and is renewed now and then.

If the rank is killed, the spare wakes and computes again what has happened since the fork. The peer answers its
collectives from a journal, so the other ranks only wait. A fork has every variable, random generator and iterator of the
script, so nothing needs to be known about it.

    keeper       the process that wakes the spare
    spare        when one is forked, and how it takes over; pacing has the limits on its age and its journal
    unsharing    the pages that a rank changes after a fork
    workers      the workers of DataLoaders, which keep spares too; worker_writes has the files that they change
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

What a script sees in a spare:

- DataLoader workers continue from their own spares, unless they use the start method spawn. A killed worker is treated
  like a killed rank.
- Open files and folders have their offsets and locks. tell, seek and os.stat report the size that a growing file had at
  that point. Appends by native code reach an open file once, if no other process appends and the bytes are the same.
- Alarms, interval timers, threading.Timer and CPU clocks continue from their values at the fork, so an alarm rings later
  by the age of the spare. So does faulthandler.dump_traceback_later; with repeat=True each fork starts its period anew,
  also in the rank.
- Blocked signals stay pending. A signal that the rank handled just before its death is raised again.
- Up to 16 MiB of shared tensors, and of values and locks of multiprocessing, are restored from a copy.
- The threads of torch, tqdm, rich, TensorBoard, and a ThreadPoolExecutor without an initializer are started again where
  needed, without their thread-local variables. A fork waits up to a second for the executor's tasks.
- The handlers that the script has given to os.register_at_fork have not run.

A spare has another process ID, and its pages are not locked by mlock. It repeats what native code has printed, and what it
has sent or written through a connection or a file that it opened and closed between two collectives.

A rank forks its next spare at the first collective or batch after a limit of pacing. It also forks when the script creates,
overwrites, renames or removes a file, writes to a file that it has read back, or handles a signal. So a partly written file
is written again, and a finished one is not touched. Each fork costs a copy of all that a step changes, which is fast from
Linux 6.1 on, with transparent huge pages.

The spare cannot take over, and all ranks restart, in these cases:

- The host is lost, or the rank's whole Unix process group is killed.
- The script exits with an error, or dies 4 times at the same point.
- The spare passes other values to a collective than the dead process did. A sum of at most 32 bytes of floats, such as a
  measured time, may differ: the spare gets the original result, with a note.
- The rank uses a GPU, or autograd has started a thread for one. The remedy for an unused device is to hide it from torch.
- The rank has other threads, child processes or writable shared memory than those above. Files can be mapped read-only.
- The rank or one of its workers reads from the pipe of a running command.
- Since its last fork, the rank has run an external command, modified a file in place, appended through a new io.FileIO,
  opened or used a connection, or sent a datagram.
- The rank or one of its workers has a device, a pipe to another process, or a socket other than TCP open for writing.
- A worker has appended to a file since the last fork, or has ever opened one to change it in place.
- A signal handler has caused the last fork while the rank was copying the data of a collective. A handler should only set a
  flag, and leave the saving to the loop.
- Another process has taken a file lock that the rank held at its last fork.

These are not restored, and get a note, but do not prevent a recovery:

- Sleeping daemon threads, native threads outside of a pool, threads of _thread, and a threading.Timer whose function runs
  for more than a second.
- Timers from timer_create, the signals of file leases, memory with MADV_DONTFORK, and processes that native code starts
  during training.
- Pipes and socketpairs whose two ends the rank has itself. The spare does not take over if it has missed input.
"""
