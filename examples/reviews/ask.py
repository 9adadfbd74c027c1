"""Classify each argument. The client reads OPENAI_BASE_URL and OPENAI_API_KEY."""

import sys

from openai import OpenAI

with OpenAI() as client:
    for review in sys.argv[1:]:
        messages = [{"role": "user", "content": review}]
        answer = client.chat.completions.create(model="sentiment", messages=messages)
        print(f"{review}: {answer.choices[0].message.content}")
