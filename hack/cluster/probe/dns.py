"""A stand-in for cluster DNS: dns.py ADDRESS PORT RECORDS. Each line of RECORDS is "NAME ADDRESS", or "NAME drop"."""

import socket
import struct
import sys
from pathlib import Path

NXDOMAIN = 3
TYPE_A = 1


def respond(query: bytes, records: dict[str, str]) -> bytes | None:
    labels, end = [], 12
    while length := query[end]:
        labels.append(query[end + 1 : end + 1 + length].decode())
        end += 1 + length
    address = records.get(".".join(labels))
    if address == "drop":
        return None
    answer = b""
    if address and struct.unpack_from("!H", query, end + 1)[0] == TYPE_A:
        answer = struct.pack("!HHHIH", 0xC00C, TYPE_A, 1, 5, 4) + socket.inet_aton(address)
    flags = 0x8580 | (0 if address else NXDOMAIN)
    return query[:2] + struct.pack("!5H", flags, 1, bool(answer), 0, 0) + query[12 : end + 5] + answer


def main() -> None:
    address, port, path = sys.argv[1:]
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        server.bind((address, int(port)))
        while True:
            query, client = server.recvfrom(512)
            records = dict(line.split() for line in Path(path).read_text().splitlines())
            if response := respond(query, records):
                server.sendto(response, client)


main()
