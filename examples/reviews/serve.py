"""Answer chat completions of the OpenAI API with the sentiment of the last message."""

import json
import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import joblib

model = joblib.load(os.environ["INTERTIE_DATA_MODEL"])


class Completions(BaseHTTPRequestHandler):
    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        [label] = model.predict([request["messages"][-1]["content"]])
        message = {"role": "assistant", "content": "positive" if label else "negative"}
        choice = {"index": 0, "message": message, "finish_reason": "stop"}
        answer = {"object": "chat.completion", "model": request["model"], "choices": [choice]}
        body = json.dumps(answer).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


ThreadingHTTPServer(("", int(os.environ["PORT"])), Completions).serve_forever()
