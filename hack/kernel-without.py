#!/usr/bin/env python3
"""Runs a program on a kernel that seems to lack parts of nftables.

    kernel-without.py [FAMILY/]PART,... PROGRAM [ARGUMENT...]

A part is an expression such as `numgen`, or a chain type and hook number such as `nat@0`. FAMILY is `ip` or `ip6`. The part's name is
misspelled in each netlink message on its way to the kernel, which then answers as it does when it was built without that part. With the
part `none`, nothing is changed, and each part that the program uses is printed once as `uses PART`.

Only the program and its children are affected. Needs root.
"""

import ctypes
import fcntl
import os
import platform
import signal
import struct
import sys
from collections.abc import Iterator

SECCOMP, SENDTO, SENDMSG = {"x86_64": (317, 44, 46), "aarch64": (277, 206, 211)}[platform.machine()]
# From linux/seccomp.h and linux/prctl.h.
SET_MODE_FILTER, NEW_LISTENER, CONTINUE = 1, 8, 1
USER_NOTIF, ALLOW = 0x7FC00000, 0x7FFF0000
RECEIVE, SEND = 0xC0502100, 0xC0182101
SET_PDEATHSIG = 1
# From linux/netfilter/nfnetlink.h and nf_tables.h.
BATCH_BEGIN, NEW_CHAIN, NEW_RULE = 16, 0xA03, 0xA06
CHAIN_HOOK, CHAIN_TYPE, HOOK_NUMBER, RULE_EXPRESSIONS, EXPRESSION_NAME = 4, 7, 1, 4, 1
FAMILIES = {2: "ip", 10: "ip6"}

LIBC = ctypes.CDLL(None, use_errno=True)
Span = tuple[int, int]


def intercept_sends() -> int:
    """Makes every later `sendto` and `sendmsg` wait for an answer on the returned descriptor."""
    load_number, jump_if_equal, give = 0x20, 0x15, 0x06
    instructions = [
        (load_number, 0, 0, 0),
        (jump_if_equal, 2, 0, SENDTO),
        (jump_if_equal, 1, 0, SENDMSG),
        (give, 0, 0, ALLOW),
        (give, 0, 0, USER_NOTIF),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *each) for each in instructions))
    program = struct.pack("HP", len(instructions), ctypes.addressof(code))
    listener = int(LIBC.syscall(SECCOMP, SET_MODE_FILTER, NEW_LISTENER, program))
    if listener < 0:
        raise OSError(ctypes.get_errno(), "cannot install the seccomp filter")
    return listener


def attributes(data: bytes, span: Span) -> Iterator[tuple[int, Span]]:
    """The type and the payload of each netlink attribute in a span."""
    start, end = span
    while start + 4 <= end:
        length, kind = struct.unpack_from("HH", data, start)
        yield kind & 0x3FFF, (start + 4, start + length)
        start += max(4, (length + 3) & ~3)


def parts(batch: bytes) -> Iterator[tuple[str, str, int]]:
    """The family, the name and the offset of the name of each part that a transaction uses."""

    def text(span: Span) -> str:
        return batch[span[0] : span[1]].rstrip(b"\0").decode()

    start = 0
    while start + 20 <= len(batch):
        length, kind = struct.unpack_from("IH", batch, start)
        family = FAMILIES.get(batch[start + 16], "")
        top = dict(attributes(batch, (start + 20, start + length)))
        if kind == NEW_CHAIN and CHAIN_HOOK in top and CHAIN_TYPE in top:
            number, _ = dict(attributes(batch, top[CHAIN_HOOK]))[HOOK_NUMBER]
            yield family, f"{text(top[CHAIN_TYPE])}@{batch[number + 3]}", top[CHAIN_TYPE][0]
        if kind == NEW_RULE and RULE_EXPRESSIONS in top:
            for _, expression in attributes(batch, top[RULE_EXPRESSIONS]):
                name = dict(attributes(batch, expression))[EXPRESSION_NAME]
                yield family, text(name), name[0]
        start += max(20, (length + 3) & ~3)


def misspell(memory: int, call: int, address: int, length: int, missing: set[str], seen: set[str]) -> None:
    """Edits the buffer of one system call, if it holds a transaction."""
    if call == SENDMSG:
        (vector,) = struct.unpack("16xP", os.pread(memory, 24, address))
        address, length = struct.unpack("PN", os.pread(memory, 16, vector))
    if length < 20 or struct.unpack("IH", os.pread(memory, 6, address)) != (20, BATCH_BEGIN):
        return
    for family, name, offset in parts(os.pread(memory, length, address)):
        if name in missing or f"{family}/{name}" in missing:
            os.pwrite(memory, b"_", address + offset)
        elif "none" in missing and name not in seen:
            seen.add(name)
            os.write(2, f"uses {name}\n".encode())


def supervise(listener: int, missing: set[str]) -> None:
    seen: set[str] = set()
    while True:
        request = bytearray(80)
        try:
            fcntl.ioctl(listener, RECEIVE, request)
            identity, thread, call, address, length = struct.unpack_from("QI4xi12x8xQQ", request)
            with open(f"/proc/{thread}/mem", "r+b", buffering=0) as memory:
                misspell(memory.fileno(), call, address, length, missing, seen)
            fcntl.ioctl(listener, SEND, struct.pack("QqiI", identity, 0, 0, CONTINUE))
        except OSError:
            # A signal interrupted the call, or its thread has exited.
            continue


def main() -> None:
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    listener = intercept_sends()
    if os.fork() == 0:
        LIBC.prctl(SET_PDEATHSIG, signal.SIGKILL)
        supervise(listener, set(sys.argv[1].split(",")))
    # The program keeps this process ID, so that signals reach it.
    os.execvp(sys.argv[2], sys.argv[2:])


if __name__ == "__main__":
    main()
