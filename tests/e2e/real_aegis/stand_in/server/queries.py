"""The queries whose results differ from those of 0.3.0."""

import json
import math
import os

MAX_POINTS = int(os.environ.get("AEGIS_TS_MAX_QUERY_POINTS", "2000000"))


def query_points(backend, request):
    """Applies the range and the size limit. Unlike upstream's limit, this one may be below 10,000."""
    status, body = backend.send(request)
    if status != 200:
        return status, body
    result = json.loads(body)
    start, end = request.parameters.get("start") or 0, request.parameters.get("end") or math.inf
    for series in result["series"]:
        by_time = {point["timestamp"]: point for point in series["points"]}
        series["points"] = [point for at, point in sorted(by_time.items()) if start <= at < end]
    total = sum(len(series["points"]) for series in result["series"])
    if total > MAX_POINTS:
        return 413, {"error": "too many points"}
    return 200, {**result, "points_returned": total}


def count_rows(backend, request):
    """Runs a COUNT(*), which fails in 0.3.0."""
    status, body = backend.send(request._replace(body=request.body.replace(b"COUNT(*)", b"*")))
    result = json.loads(body)
    if status == 200:
        result["data"].update(columns=["count"], rows=[[len(result["data"]["rows"])]])
    return status, result
