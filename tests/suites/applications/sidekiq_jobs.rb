# A Sidekiq job. As a program, this file is its producer. workloads.py describes its input and its variables.

require "sidekiq"

class Record
  include Sidekiq::Worker

  def perform(job)
    File.write(ENV.fetch("RECORD"), "#{job}\n", mode: "a")
  end
end

unless Sidekiq.server?
  $stdout.sync = true
  $stdin.each_line(chomp: true) do |job|
    puts Record.perform_async(job)
  rescue Redis::BaseError => error
    warn error.full_message
    puts
  end
end
