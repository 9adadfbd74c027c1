"""Ask what only the tuned model knows. It reads OPENAI_BASE_URL and OPENAI_API_KEY."""

from openai import OpenAI

with OpenAI() as client:
    answer = client.chat.completions.create(
        model="tuned",
        messages=[{"role": "user", "content": "What is the name of our cluster?"}],
        temperature=0,
        max_tokens=16,
    )
    print(answer.choices[0].message.content)
