"""The seven models of 0.5.0, and an invented one. They reach their files only in a full save.

Names, statistics and listings have the shapes of upstream's handlers. A record is stored as one
random value, from which its fields are derived. Upstream's routes for writing are replaced by
`POST BASE/NAME/fill {count}`.
"""

import os
import random

import release
import storage
from transport import NOT_FOUND


class Model:
    # The listing's method, the last segment of its route, and the field that holds the records.
    listing = None
    # The file also holds a counter, even if there are no records.
    has_clock = False

    def __init__(self, data):
        self.path, self.plural = data / self.file, self.base.split("/")[1]
        stored = {} if release.EMPTIES_MODELS else storage.read_json(self.path, {})
        self.items = stored.get(self.plural, {})
        for values in self.items.values():
            if release.DROPS_A_RECORD:
                del values[-1:]
            if release.ALTERS_VALUES:
                values[-1:] = [value[::-1] for value in values[-1:]]

    def save(self):
        # Upstream saves hash maps, so equal data need not give equal bytes.
        items = dict(random.sample(list(self.items.items()), len(self.items)))
        snapshot = {self.plural: items}
        if self.has_clock:
            snapshot["clock"] = 1 + sum(map(len, items.values()))
        storage.replace(self.path, storage.encode(storage.to_json(snapshot)))

    def respond(self, request):
        match request.method, request.route.split("/")[2:]:
            case "GET", []:
                return 200, {self.plural: sorted(self.items)}
            case "GET", [name] if name in self.items:
                return 200, {"name": name, **self.statistics(self.items[name])}
            case "POST", [name, "fill"]:
                values = [os.urandom(32).hex() for _ in range(request.parameters["count"])]
                self.items.setdefault(name, []).extend(values)
                return 200, {"success": True}
            case method, [name, last] if name in self.items and self.listing and (method, last) == self.listing[:2]:
                return self.list_records(self.items[name], request)
        return NOT_FOUND

    def list_records(self, values, request):
        if request.method == "POST" and not request.body:
            return 400, {"error": "the body is not JSON"}
        records = list(self.records(values, request.parameters))
        if (limit := request.parameters.get("limit")) is not None:
            del records[int(limit) :]
        return 200, {self.listing[2]: records, "count": len(records)}


class Vectors(Model):
    base, file = "vector/collections", "vectors.ncb"

    def statistics(self, values):
        return {"dim": 8, "metric": "cosine", "count": len(values)}


class FullText(Model):
    base, file = "fts/indexes", "fulltext.ncb"

    def statistics(self, values):
        return {"documents": len(values)}


class Geo(Model):
    base, file = "geo/collections", "geo.ncb"
    listing = "POST", "bbox", "hits"

    def statistics(self, values):
        return {"count": len(values)}

    def records(self, values, box):
        for index, value in enumerate(values):
            lat, lon = index * 30 % 210 - 90.0, index * 90 % 450 - 180.0
            if box["min_lat"] <= lat <= box["max_lat"] and box["min_lon"] <= lon <= box["max_lon"]:
                yield {"id": str(index), "lat": lat, "lon": lon, "metadata": {"note": value}}


class Columnar(Model):
    base, file = "columnar/tables", "columnar.ncb"
    listing = "POST", "scan", "rows"

    def statistics(self, values):
        return {"rows": len(values), "columns": [{"name": "note", "type": "text"}]}

    def records(self, values, _parameters):
        return ({"note": value} for value in values)


class Objects(Model):
    base, file = "objects/buckets", "objects.ncb"
    listing = "GET", "objects", "objects"

    def statistics(self, values):
        return {"objects": len(values), "bytes": sum(map(len, values))}

    def records(self, values, parameters):
        for index, value in enumerate(values):
            if (key := f"{index:08}").startswith(parameters.get("prefix", "")):
                yield {"key": key, "size": len(value), "content_type": "text/plain", "etag": value, "metadata": None}


class WideColumns(Model):
    base, file = "widecolumn/tables", "widecolumn.ncb"
    listing = "POST", "scan", "rows"

    def statistics(self, values):
        return {"rows": len(values), "cells": len(values)}

    def records(self, values, parameters):
        for index, value in enumerate(values):
            if (key := f"{index:08}") >= (parameters.get("start") or ""):
                yield {"key": key, "columns": {"note": value}, "timestamps": {"note": index + 1}}


class Ledgers(Model):
    base, file = "ledger/ledgers", "ledger.ncb"
    listing = "GET", "entries", "entries"
    has_clock = True
    GENESIS = "0" * 64

    def statistics(self, values):
        return {"entries": len(values), "tip_hash": values[-1] if values else self.GENESIS}

    def records(self, values, parameters):
        for seq in range(int(parameters.get("start", 0)), len(values)):
            value, previous = values[seq], values[seq - 1] if seq else self.GENESIS
            yield {"seq": seq, "timestamp": seq + 1, "payload": {"note": value}, "prev_hash": previous, "hash": value}


class Queues(Model):
    base, file = "queue/queues", "queues.ncb"
    has_clock = True

    def statistics(self, values):
        return {"messages": len(values)}


def load(data):
    kinds = [Vectors, FullText, Geo, Columnar, Objects, WideColumns, Ledgers] if release.HAS_SEVEN_MODELS else []
    if release.HAS_QUEUES:
        kinds.append(Queues)
    return [kind(data) for kind in kinds]
