# Usage: journal.pl read | append RECORD...
use strict;
use warnings;
use Digest::MD5 'md5_hex';
use IO::Handle;

my $action = shift;
open my $log, '+>>', 'journal.log' or die "open: $!";
seek $log, 0, 0 or die "seek: $!";
my $valid = 0;
while (<$log>) {
    last unless /^(\w{32}) (.*)\n\z/ && $1 eq md5_hex($2);
    print "$2\n" if $action eq 'read';
    $valid += length;
}
exit if $action eq 'read';

truncate $log, $valid or die "truncate: $!";
open my $directory, '<', '.' or die "open: $!";
$directory->sync or die "sync: $!";
STDOUT->autoflush;
for my $record (@ARGV) {
    my $line = md5_hex($record) . " $record\n";
    (syswrite($log, $line) // 0) == length $line && $log->sync or die "append: $!";
    print "saved $record\n";
}
