package planted

import "slices"

// shmFaults remove the checks of links over shared memory.
var shmFaults = slices.Concat(
	removalsIn("shm", "ring/shm/shm.go", []removal{
		{"shm ignores the secret", "TestOtherSecret",
			`Secret: c.Secret,`, `Secret: []byte("the same in every run"),`},
	}),

	removalsIn("shm", "ring/shm/memory_linux.go", []removal{
		{"memory is not sealed against writing", "TestReadOnly",
			` | unix.F_SEAL_FUTURE_WRITE`, ``},
		{"memory is not sealed against shrinking", "TestReadOnly",
			`const seals = unix.F_SEAL_SHRINK | `, `const seals = `},
		{"memory that can shrink is mapped", "TestAdopt",
			`must = unix.F_SEAL_SHRINK | `, `must = `},
		{"memory that can grow is mapped", "TestAdopt",
			`must = unix.F_SEAL_SHRINK | unix.F_SEAL_GROW`, `must = unix.F_SEAL_SHRINK`},
		{"memory of any size is mapped", "TestAdopt",
			`if !fits(st.Size) {`, `if false {`},
	}),

	removalsIn("shm", "ring/shm/arena_linux.go", []removal{
		{"adopted arena is not sealed", "TestAdoptArena",
			`unix.F_ADD_SEALS, seals)`, `unix.F_ADD_SEALS, 0)`},
	}),

	removalsIn("shm", "ring/shm/segment_linux.go", []removal{
		{"segment comes with further descriptors", "FuzzPass",
			`len(fds) != 1`, `len(fds) < 1`},
	}),

	removalsIn("shm", "ring/shm/wait_linux.go", []removal{
		{"cursor may go back", "TestCursorBounds",
			`v < w.seen || v > limit`, `v > limit`},
		{"cursor may pass its limit", "TestCursorBounds",
			`v < w.seen || v > limit`, `v < w.seen`},
	}),

	removalsIn("shm", "ring/shm/control_linux.go", []removal{
		{"passed files are not checked", "TestPassedFilesAreChecked",
			`s.files[rank].check(); err != nil`, `s.files[rank].check(); false`},
		{"wakeups may block", "TestPassedFilesAreChecked",
			`checkWakeups(); err != nil`, `checkWakeups(); false`},
		{"sheet of any size", "TestPassedFilesAreChecked",
			`return size == pageBytes+sheetBytes`, `return true`},
		{"arena may be empty", "TestPassedFilesAreChecked",
			`size > 0 && `, ``},
		{"arena of any size", "TestPassedFilesAreChecked",
			`size <= maxArena && `, ``},
		{"arena may end within a page", "TestPassedFilesAreChecked",
			` && size%pageBytes == 0`, ``},
		{"too few descriptors pass", "TestControlMessageBounds",
			`len(fds) == want:`, `len(fds) <= want:`},
		{"reason of a failure is not bounded", "TestControlMessageBounds",
			`size <= maxReason && `, ``},
	}),
)
