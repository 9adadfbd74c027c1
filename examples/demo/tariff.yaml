# The prices of cn-guian, per hour. Its operator publishes them with `intertie join`.
version: guian-1
currency: EUR
rates:
  - {meter: device, price: 150}
  - {meter: cpu, price: 40}
  - {meter: memory, price: 0.5}
