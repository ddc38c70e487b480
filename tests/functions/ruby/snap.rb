require 'openssl'
require 'securerandom'

def numbers
  [rand, SecureRandom.uuid, OpenSSL::Random.random_bytes(8).unpack1('H*')]
end

INIT = numbers.join

def handler(event:, context:)
  exit!(1) if event == 'exit'
  { init: INIT, hooks: [], random: numbers }
end
