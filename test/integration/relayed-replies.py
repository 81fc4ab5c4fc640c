"""Server and client of relayed-replies.test.ts.

serve NAME PORT...               answers TCP and UDP with NAME and the client's address, padded to the requested size
ask ADDRESS PORT SOURCE KIND...  prints the answer for each kind (tcp, udp, fragments), with fixed source ports
"""
import select, socket, struct, sys

KINDS = ['udp', 'tcp', 'fragments']


def serve(name, *ports):
    sockets = []
    for port in map(int, ports):
        udp = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
        udp.bind(('::', port))
        sockets += [udp, socket.create_server(('::', port), family=socket.AF_INET6, dualstack_ipv6=True)]
    answer = lambda peer: f'{name} {peer[0].removeprefix("::ffff:")}'.encode()
    print('listening', flush=True)
    listeners = list(sockets)
    while True:
        for s in select.select(sockets, [], [])[0]:
            try:
                if s.type == socket.SOCK_DGRAM:
                    request, peer = s.recvfrom(99)
                    s.sendto(answer(peer).ljust(4000 if request == b'fragments' else 0), peer)
                elif s in listeners:
                    connection, peer = s.accept()
                    sockets.append(connection)
                    connection.send(answer(peer))
                else:
                    sockets.remove(s)
                    s.close()
            except OSError:
                pass


def ask(address, port, source, *kinds):
    for kind in kinds:
        family = socket.AF_INET6 if ':' in address else socket.AF_INET
        with socket.socket(family, socket.SOCK_STREAM if kind == 'tcp' else socket.SOCK_DGRAM) as s:
            # A RST frees the port at once.
            s.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack('ii', 1, 0))
            s.settimeout(30)
            s.bind(('', int(source) + KINDS.index(kind)))
            try:
                s.connect((address, int(port)))
                if kind != 'tcp':
                    s.send(kind.encode())
                print(kind, s.recv(9999).decode().strip())
            except OSError as error:
                return print(kind, error)


{'serve': serve, 'ask': ask}[sys.argv[1]](*sys.argv[2:])
