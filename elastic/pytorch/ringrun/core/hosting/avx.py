"""An assembler for one kind of function: a loop over arrays of float32, with the AVX2 and FMA instructions of x86-64.

The package has no compiled part, since it must run in any Python on any host of a run. See fused.py for the only loop.
"""

from __future__ import annotations

import ctypes
import mmap
import struct
from typing import Callable, NamedTuple

import torch

from .. import pages

VECTOR_BYTES = 32

# The registers in which a function gets its first six arguments: rdi, rsi, rdx, rcx, r8 and r9.
ARGUMENTS = (7, 6, 2, 1, 8, 9)


class Memory(NamedTuple):
    """The address in a register, plus a displacement, plus the loop's offset. That is 0 before the loop."""

    register: int
    displacement: int = 0


class Opcode(NamedTuple):
    """The fields of an instruction's VEX encoding."""

    code: int
    table: int = 1  # 0F; 2 is 0F38
    prefix: int = 0  # none; 1 is 66


LOAD = Opcode(0x10)  # vmovups
STORE = Opcode(0x11)  # vmovups
BROADCAST = Opcode(0x18, table=2, prefix=1)  # vbroadcastss
SQRT = Opcode(0x51)
ADD = Opcode(0x58)
MULTIPLY = Opcode(0x59)
SUBTRACT = Opcode(0x5C)
DIVIDE = Opcode(0x5E)
ADD_PRODUCT = Opcode(0xB8, table=2, prefix=1)  # vfmadd231ps, which rounds once


def is_supported() -> bool:
    """Returns whether this processor has the instructions. It needs torch 2.1, which reports AVX2 only with FMA."""
    return torch.backends.cpu.get_cpu_capability() in ("AVX2", "AVX512")


class Loop:
    """A function with eight arguments: six addresses, the arrays' length in bytes, and the address of a 64-bit counter.

    The length must be a positive multiple of VECTOR_BYTES. Vector registers are numbered from 0 to 15.
    """

    def __init__(self) -> None:
        self._code = bytearray()
        self._body_at = 0
        self._add("4c 8b 54 24 08")  # mov r10, [rsp+8]: the length
        self._add("4c 8b 5c 24 10")  # mov r11, [rsp+16]: the counter
        self._add("31 c0")  # xor eax, eax: the offset

    def begin_body(self) -> None:
        """Ends the instructions that run only once."""
        self._body_at = len(self._code)

    def unary(self, opcode: Opcode, register: int, operand: int | Memory) -> None:
        """Adds an instruction with one operand. register gets the result, except with STORE."""
        self.binary(opcode, register, 0, operand)

    def binary(self, opcode: Opcode, register: int, first: int, second: int | Memory) -> None:
        """Adds an instruction with two operands, whose result goes to a register."""
        number = second.register if isinstance(second, Memory) else second

        # The prefix has the fourth bits of two registers, and the whole of the third, all inverted.
        extensions = (register >> 3) << 7 | (number >> 3) << 5
        is_256_bits = 1 << 2
        self._code += bytes([0xC4, extensions ^ 0xE0 | opcode.table, (first ^ 15) << 3 | is_256_bits | opcode.prefix])
        self._code.append(opcode.code)

        if isinstance(second, Memory):
            self._add_memory(register, second)
        else:
            self._code.append(0xC0 | (register & 7) << 3 | number & 7)

    def prefetch(self, memory: Memory) -> None:
        """Asks for a line of the cache. The address need not exist."""
        self._code.append(0x40 | memory.register >> 3)  # REX
        self._add("0f 18")  # prefetcht0, which has a 1 in place of a register
        self._add_memory(1, memory)

    def count(self) -> None:
        """Sets the counter to the end of the present vector. Other processors see all stores in their order."""
        self._add("48 83 c0 20")  # add rax, 32
        self._add("49 89 03")  # mov [r11], rax
        self._add("48 83 e8 20")  # sub rax, 32

    def finish(self) -> Callable[..., None]:
        """Ends the body, and returns the function. Its memory is never writable and executable at once.

        Raises:
            OSError: If the system forbids executable memory, as SELinux may.
        """
        self._add("48 83 c0 20")  # add rax, 32
        self._add("4c 39 d0")  # cmp rax, r10
        self._add("0f 82")  # jb, relative to the end of this instruction
        self._code += struct.pack("<i", self._body_at - (len(self._code) + 4))
        self._add("c5 f8 77")  # vzeroupper
        self._add("c3")  # ret

        memory = mmap.mmap(-1, len(self._code), flags=mmap.MAP_PRIVATE)
        memory.write(self._code)
        pages.make_executable(memory)

        function = ctypes.CFUNCTYPE(None, *8 * [ctypes.c_size_t])(pages.address_of(memory))
        vars(function)["memory"] = memory  # which would otherwise be unmapped
        return function

    def _add_memory(self, register: int, memory: Memory) -> None:
        """Adds the ModRM byte, a SIB byte with the index rax, and a displacement of 32 bits."""
        self._code += struct.pack("<BBi", 0x84 | (register & 7) << 3, memory.register & 7, memory.displacement)

    def _add(self, instruction: str) -> None:
        self._code += bytes.fromhex(instruction)
