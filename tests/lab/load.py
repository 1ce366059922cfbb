# Writes and reads through a balancer, each on a connection of its own, until it gets SIGTERM; then says how it went.
import http.client, json, signal, sys, threading, time
host, port = sys.argv[1].split(":")
stop = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stop.set())
count, failed, lock = [0], [], threading.Lock()

def ask(method, path, body=None):
    began = time.time()
    try:
        connection = http.client.HTTPConnection(host, int(port), timeout=20)
        connection.request(method, path, body, {"content-type": "application/json"})
        answer = connection.getresponse()
        answer.read()
        what = None if answer.status < 300 else f"{answer.status}"
        connection.close()
    except Exception as error:
        what = repr(error)
    with lock:
        count[0] += 1
        if what:
            failed.append((began, method, what))

def work(number):
    turn = 0
    while not stop.is_set():
        turn += 1
        key = f"load-{number}-{turn % 500}"
        ask("POST", "/api/v1/kv/keys", json.dumps({"key": key, "value": str(turn)}))
        ask("GET", "/health")
        time.sleep(0.04)

threads = [threading.Thread(target=work, args=(n,)) for n in range(4)]
for thread in threads: thread.start()
for thread in threads: thread.join()
print(f"{count[0]} requests, {len(failed)} failed")
for began, method, what in failed[:10]:
    print(" ", time.strftime("%H:%M:%S", time.localtime(began)), method, what)
sys.exit(bool(failed))
