"""Stands in for Docker's resolver: answers each query for an IPv4 address with 192.0.2.7."""

import socket
import struct

server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
server.bind(("127.0.0.11", 53))
while True:
    query, client = server.recvfrom(4096)
    question = query[12 : query.index(0, 12) + 5]
    count = int(question[-4:-2] == b"\0\1")
    header = query[:2] + struct.pack("!5H", 0x8180, 1, count, 0, 0)
    answer = struct.pack("!3HIH", 0xC00C, 1, 1, 5, 4) + socket.inet_aton("192.0.2.7")
    server.sendto(header + question + answer * count, client)
