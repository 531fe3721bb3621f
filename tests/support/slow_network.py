# A switch that delays and drops frames: slow_network.py DELAY_MS JITTER_MS LOSS_PERCENT PORT...
#
# It reads Ethernet frames from each port, the near end of a veth pair. It forwards them to the port where their
# receiver was last seen, or to all others. The delay is DELAY_MS plus or minus up to JITTER_MS, so that frames are
# reordered, and LOSS_PERCENT of them are dropped. It replaces netem, which many kernels lack. It prints "ready" once it
# listens, and runs until it is killed. At most WAITING_MAX frames wait; further ones are dropped.
#
# A line "PORT DELAY_MS JITTER_MS LOSS_PERCENT MBIT_PER_S" on standard input gives the machine at one port further faults,
# in both directions, and is answered with "ready". With MBIT_PER_S above 0, all its frames wait in one queue, which drops
# those that would wait for more than QUEUE_MAX_S. Four zeros end the faults.
import heapq
import random
import select
import socket
import sys
import time

ETH_P_ALL = 3
SOL_PACKET = 263
# Frames carry a header with pending work of the kernel (checksums, segmentation), which must be kept.
PACKET_VNET_HDR = 15
PACKET_IGNORE_OUTGOING = 23
VNET_HEADER = 10
FRAME_MAX = VNET_HEADER + 65536 + 64
WAITING_MAX = 50_000
QUEUE_MAX_S = 0.2

# The same faults in each run, as far as the order of frames is the same.
weather = random.Random(1)


class Link:
    def __init__(self, delay_ms=0, jitter_ms=0, loss_percent=0, mbit_per_s=0):
        self.delay_ms = delay_ms
        self.jitter_ms = jitter_ms
        self.loss_percent = loss_percent
        self.mbit_per_s = mbit_per_s
        self.idle_at = 0.0


def arrival(frame, route):
    """The time at which a frame has passed all links of its route, or None if it is lost."""
    at = time.monotonic()
    for link in route:
        if weather.uniform(0, 100) < link.loss_percent or link.idle_at - at > QUEUE_MAX_S:
            return None
        if link.mbit_per_s:
            at = link.idle_at = max(at, link.idle_at) + 8 * len(frame) / (link.mbit_per_s * 1e6)
        at += (link.delay_ms + weather.uniform(-link.jitter_ms, link.jitter_ms)) / 1000
    return at


def port(name):
    sock = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    sock.setsockopt(SOL_PACKET, PACKET_VNET_HDR, 1)
    sock.setsockopt(SOL_PACKET, PACKET_IGNORE_OUTGOING, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 20)
    sock.bind((name, ETH_P_ALL))
    sock.setblocking(False)
    return sock


def main():
    common = Link(*map(float, sys.argv[1:4]))
    ports = {name: port(name) for name in sys.argv[4:]}
    links = {sock: Link() for sock in ports.values()}
    behind = {}
    waiting = []
    number = 0
    # Without a buffer, which would hide further lines from select.
    orders = open(0, "rb", buffering=0)
    sources = [orders, *links]
    print("ready", flush=True)
    while True:
        pause = max(0.0, waiting[0][0] - time.monotonic()) if waiting else None
        # Unlike poll, select can wait for less than a millisecond.
        for source in select.select(sources, [], [], pause)[0]:
            if source is orders:
                if words := orders.readline().decode().split():
                    links[ports[words[0]]] = Link(*map(float, words[1:]))
                    print("ready", flush=True)
                else:
                    sources.remove(orders)
                continue
            while True:
                try:
                    frame = source.recv(FRAME_MAX)
                except (BlockingIOError, InterruptedError):
                    break
                to, sender = frame[VNET_HEADER : VNET_HEADER + 6], frame[VNET_HEADER + 6 : VNET_HEADER + 12]
                behind[sender] = source
                targets = [behind[to]] if to in behind else [other for other in links if other is not source]
                for target in targets:
                    due = arrival(frame, [links[source], common, links[target]])
                    if due is not None and len(waiting) < WAITING_MAX:
                        number += 1
                        heapq.heappush(waiting, (due, number, target, frame))
        now = time.monotonic()
        while waiting and waiting[0][0] <= now:
            _, _, target, frame = heapq.heappop(waiting)
            try:
                target.send(frame)
            except OSError:
                # The port is full or closing: the frame is lost.
                pass


main()
